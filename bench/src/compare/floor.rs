//! Latency beside the least that the disk and the network allow.

use std::time::Duration;

use harness::Binaries;

use super::cluster::{Members, Setup};
use super::error::{Error, Result};
use super::options::Length;
use super::report::{both, figure, head, line, marked};
use super::rounds::{Rounds, Series};
use super::server::Measured;
use super::{Options, start_both};

const SYNC: Duration = Duration::from_millis(2);
const ONE_WAY: Duration = Duration::from_millis(1);
/// A real sync follows the delay. In memory it takes no time, so that the floor is known.
const MEMORY: &str = "/dev/shm";

/// The member that the clients use.
#[derive(Clone, Copy)]
enum Via {
    Single,
    Leader,
    Follower,
}

#[derive(Clone, Copy)]
enum Request {
    Put,
    Get,
}

#[derive(Clone, Copy)]
enum Load {
    /// Each client sends a request as soon as it has the previous response.
    Clients(u32),
    PerSecond(u32),
}

#[derive(Clone, Copy)]
pub(super) struct Row(Via, Request, Load);

const ROWS: [Row; 15] = [
    Row(Via::Single, Request::Put, Load::Clients(1)),
    Row(Via::Single, Request::Put, Load::Clients(8)),
    Row(Via::Single, Request::Put, Load::PerSecond(500)),
    Row(Via::Leader, Request::Put, Load::Clients(1)),
    Row(Via::Leader, Request::Put, Load::Clients(4)),
    Row(Via::Leader, Request::Put, Load::Clients(64)),
    Row(Via::Leader, Request::Put, Load::PerSecond(500)),
    Row(Via::Leader, Request::Put, Load::PerSecond(2000)),
    Row(Via::Leader, Request::Get, Load::Clients(1)),
    Row(Via::Leader, Request::Get, Load::PerSecond(2000)),
    Row(Via::Follower, Request::Put, Load::Clients(1)),
    Row(Via::Follower, Request::Put, Load::Clients(64)),
    Row(Via::Follower, Request::Put, Load::PerSecond(2000)),
    Row(Via::Follower, Request::Get, Load::Clients(1)),
    Row(Via::Follower, Request::Get, Load::PerSecond(2000)),
];

impl Row {
    fn name(self) -> String {
        let via = match self.0 {
            Via::Single => "single",
            Via::Leader => "leader",
            Via::Follower => "follower",
        };
        let request = match self.1 {
            Request::Put => "put",
            Request::Get => "get",
        };
        match self.2 {
            Load::Clients(clients) => format!("{via}/{request}-{clients}"),
            Load::PerSecond(rate) => format!("{via}/{request}-{rate}-per-s"),
        }
    }

    /// For `--only`.
    fn selector(self) -> String {
        format!("floor-{}", self.name())
    }

    fn arguments(self) -> String {
        let request = match self.1 {
            Request::Put => "put",
            Request::Get => "range --consistency linearizable --key-space-size 100",
        };
        match self.2 {
            Load::Clients(clients) => format!("{request} --clients {clients} --conns {}", clients.min(4)),
            Load::PerSecond(rate) => format!("{request} --clients 256 --conns 4 --rate {rate}"),
        }
    }

    fn floor(self) -> Duration {
        let round_trips = match (self.0, self.1) {
            (Via::Single, _) => 0,
            (Via::Follower, Request::Put) => 2,
            (Via::Leader | Via::Follower, _) => 1,
        };
        let syncs = match (self.1, self.2) {
            (Request::Get, _) => Duration::ZERO,
            (Request::Put, Load::Clients(_)) => SYNC,
            (Request::Put, Load::PerSecond(_)) => SYNC + SYNC / 2,
        };
        2 * round_trips * ONE_WAY + syncs
    }

    fn measure(self, rounds: &Rounds<'_>, binaries: &[Binaries; 2], name: &str) -> Result<Series<Measured>> {
        let data = tempfile::tempdir_in(MEMORY).map_err(Error::io(MEMORY))?;
        let mut options: Options = rounds.options.clone();
        options.data = data.path().to_owned();
        let setup = match self.0 {
            Via::Single => Setup { sync_delay: Some(SYNC), ..Setup::ONE },
            Via::Leader | Via::Follower => {
                Setup { sync_delay: Some(SYNC), latency: Some(ONE_WAY), ..Setup::THREE }
            }
        };
        let mut clusters = start_both(&options, |side| Members::start(&binaries[side], &options, setup))?;
        let length = options.length(Length::SHORT);
        rounds.measure(name, length.rounds, |side, _| {
            let members = clusters.side(side);
            let at = members.cluster.leader() + usize::from(matches!(self.0, Via::Follower));
            let mut target = members.target();
            target.endpoints = members.cluster.member(at % setup.members).endpoint();
            target.load(&self.arguments(), length.seconds)
        })
    }
}

pub(super) fn names() -> impl Iterator<Item = String> {
    ROWS.into_iter().map(Row::selector)
}

pub(super) fn measure(rounds: &Rounds<'_>, binaries: &[Binaries; 2]) -> Vec<(Row, Series<Measured>)> {
    let measure = |row: Row| {
        let name = row.selector();
        let is_wanted = rounds.options.wants(&name, true);
        Some((row, is_wanted.then(|| rounds.attempt(&name, || row.measure(rounds, binaries, &name)))??))
    };
    ROWS.into_iter().filter_map(measure).collect()
}

pub(super) fn report(text: &mut String, rows: &[(Row, Series<Measured>)]) {
    if rows.is_empty() {
        return;
    }
    let introduction = format!(
        "## Latency and its floor\n\nEvery sync takes {} ms, and every message between members {} ms. The *floor* is the \
         least latency that these delays allow. A linearizable get needs one round trip. A put needs one sync, and one \
         round trip through the leader or two through a follower. At a fixed rate, it also waits for half of the sync in \
         progress. A row's name gives the member that the clients use, and their number or their rate.",
        SYNC.as_millis(),
        ONE_WAY.as_millis()
    );
    head(text, &introduction, &["Row", "Floor (ms)", "p50 (ms)", "p50 over the floor", "p99 (ms)"]);
    for (row, series) in rows {
        let floor = row.floor().as_secs_f64() * 1000.0;
        let cells = [
            marked(&format!("`{}`", row.name()), series),
            figure(floor, 0),
            both(series.medians(|round| round.p50), 1),
            both(series.medians(|round| round.p50 / floor), 2),
            both(series.medians(|round| round.p99), 1),
        ];
        line(text, &cells);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_floors_are_those_of_raft() {
        assert_eq!(ROWS.map(|row| row.floor().as_millis()), [2, 2, 3, 4, 4, 4, 5, 5, 2, 2, 6, 6, 7, 2, 2]);
    }
}
