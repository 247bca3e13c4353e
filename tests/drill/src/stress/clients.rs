//! Clients that write and read the same few keys through every member, and that grant, renew and revoke leases.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use e2e::load::{Answered, Client};
use e2e::rpc::Link;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::maintenance;
use super::record::Record;

/// The pause between requests in a cluster. A single member gets none, so that a kill finds it busy.
const PACE_MS: Range<u64> = 4..16;
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Half of the clients wait for longer than a member's own timeout.
const DEADLINES: [Duration; 2] = [Duration::from_millis(1500), Duration::from_secs(12)];
const RENEWED_TTL: i64 = 5;
const RENEWAL_INTERVAL: Duration = Duration::from_millis(600);
const RENEWAL_DEADLINE: Duration = Duration::from_millis(1200);

pub(super) fn per_member(record: &Record) -> usize {
    if record.is_single_member() { 6 } else { 2 }
}

/// A client with a connection to each of its members, of which it uses the first.
struct Session {
    record: Arc<Record>,
    links: Vec<Link>,
    random: SmallRng,
}

pub(super) fn start(record: &Arc<Record>, members: &[usize], random: &mut SmallRng) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    let mut session = |members: &[usize]| Session {
        record: record.clone(),
        links: members.iter().map(|i| record.link(*i)).collect(),
        random: SmallRng::seed_from_u64(random.random()),
    };
    for &i in members {
        for deadline in DEADLINES.into_iter().cycle().take(per_member(record)) {
            tasks.spawn(session(&[i]).write_and_read(i, deadline));
        }
    }
    tasks.spawn(session(members).grant_and_revoke());
    if record.is_single_member() {
        maintenance::start(record, random, &mut tasks);
    } else {
        for first in 0..members.len() {
            tasks.spawn(session(members).hold_leases(first));
        }
    }
    tasks
}

impl Session {
    fn client(&mut self, limit: Duration) -> Client<'_> {
        // Upstream etcd sends an event before reads see its revision (`watchableStoreTxnWrite.End`), so even a single
        // member's serializable read can be older than what a watcher has received.
        let is_never_stale = self.record.is_single_member() && !self.record.is_upstream(0);
        Client { book: &self.record.book, link: &self.links[0], rng: &mut self.random, limit, is_never_stale }
    }

    async fn fail_over(&mut self) {
        self.links.rotate_left(1);
        sleep(RETRY_PAUSE).await;
    }

    async fn write_and_read(mut self, member: usize, deadline: Duration) {
        loop {
            let sent = Instant::now();
            match self.client(deadline).operation().await {
                Answered::ByQuorum => self.record.count_response(member, sent),
                Answered::ByOne | Answered::Refused => {}
                Answered::Not => sleep(RETRY_PAUSE).await,
            }
            if !self.record.is_single_member() {
                sleep(Duration::from_millis(self.random.random_range(PACE_MS))).await;
            }
        }
    }

    async fn grant_and_revoke(mut self) {
        let pause = Duration::from_millis(if self.record.is_single_member() { 15 } else { 50 });
        loop {
            match self.client(DEADLINES[0]).lease().await {
                Answered::Not => self.fail_over().await,
                _ => sleep(pause).await,
            }
        }
    }

    async fn hold_leases(mut self, first: usize) {
        self.links.rotate_left(first);
        loop {
            let sent = Instant::now();
            if let (lease, Answered::ByQuorum) = self.client(DEADLINES[0]).grant(RENEWED_TTL).await {
                self.client(DEADLINES[0]).put_as(format!("kept/{first}").into(), lease).await;
                self.renew_until_expired(lease, sent).await;
            }
            self.fail_over().await;
        }
    }

    /// `renewed` is when the last acknowledged grant or renewal was sent.
    async fn renew_until_expired(&mut self, lease: i64, mut renewed: Instant) {
        loop {
            let sent = Instant::now();
            let Ok(Ok(ttl)) = timeout(RENEWAL_DEADLINE, self.links[0].renew(lease)).await else {
                self.fail_over().await;
                continue;
            };
            if ttl != RENEWED_TTL {
                let age = renewed.elapsed();
                let may_expire =
                    age.as_secs() >= RENEWED_TTL as u64 || self.record.state.lock().was_upstream_paused;
                if ttl != 0 || !may_expire {
                    self.record
                        .book
                        .fail(format!("lease {lease:x} has a TTL of {ttl}, {age:?} after its renewal"));
                }
                return;
            }
            renewed = sent;
            self.record.state.lock().renewals += 1;
            sleep(RENEWAL_INTERVAL).await;
        }
    }
}
