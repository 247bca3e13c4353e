//! The cluster at one moment: the reports of its members, with counters turned into rates and summed.
//!
//! Invariants:
//! - Stored sizes and writes by prefix are the same on every member, so they come from the most recent one alone.
//! - A rate needs two reports of the same process. Until there are two, it is unknown and not zero.

use std::collections::BTreeMap;
use std::rc::Rc;

use doctor::overview::{Member, Overview, Status};
use doctor::{Finding, Health, Sample, Severity, Unavailable};
use serde::Serialize;
use usage::Key;
use usage::report::{Client, ClientId, Limit, Prefix, Report, SlowRequest, Watcher};

pub(crate) type Reading = Sample<Rc<Report>>;

/// What is known about one member.
pub(crate) struct MemberData<'a> {
    pub(crate) name: String,
    pub(crate) endpoint: &'a str,
    /// `None` for a given endpoint that leads to no member.
    pub(crate) member: Option<&'a Member>,
    pub(crate) usage: Result<&'a Reading, Unavailable>,
    pub(crate) previous: Option<&'a Reading>,
}

/// A number per second, if it is known.
pub(crate) type Rate = Option<f64>;

/// Everything that `top` shows. Its JSON form is the output of `-w json`.
#[derive(Debug, Default, Serialize)]
pub struct Snapshot {
    pub(crate) members: Vec<MemberRow>,
    pub(crate) prefixes: Vec<PrefixRow>,
    pub(crate) clients: Vec<ClientRow>,
    pub(crate) watchers: Vec<OnMember<Watcher>>,
    pub(crate) slow_requests: Vec<OnMember<SlowRequest>>,
    pub(crate) limits: Vec<OnMember<Limit>>,
    /// `None` before the first poll.
    pub(crate) health: Option<Health>,
    pub(crate) findings: Vec<FindingRow>,
}

/// A finding without its remedies, which `doctor` prints.
#[derive(Debug, Serialize)]
pub(crate) struct FindingRow {
    pub(crate) severity: &'static str,
    pub(crate) kind: &'static str,
    pub(crate) member: String,
    pub(crate) what: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) peer_urls: Vec<String>,
    #[serde(skip)]
    pub(crate) label: String,
    #[serde(skip)]
    pub(crate) is_problem: bool,
}

/// The most that any member has revealed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Coverage {
    /// No member is reachable.
    Nothing,
    /// Members respond, but none with its usage.
    Status,
    /// At least one member has reported its usage.
    Usage,
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct MemberRow {
    pub(crate) name: String,
    pub(crate) id: Option<String>,
    pub(crate) endpoint: String,
    pub(crate) state: &'static str,
    available: bool,
    pub(crate) problem: Option<String>,
    pub(crate) role: Option<&'static str>,
    pub(crate) version: Option<String>,
    pub(crate) server: Option<doctor::Server>,
    pub(crate) db_bytes: Option<u64>,
    /// Alarms, the lack of a leader, an invalid limits file, and dropped audit records.
    pub(crate) errors: Vec<String>,
    pub(crate) connections: Option<u64>,
    pub(crate) watchers: Option<u64>,
    pub(crate) requests_per_second: Rate,
    pub(crate) received_bytes_per_second: Rate,
    pub(crate) sent_bytes_per_second: Rate,
    #[serde(skip)]
    pub(crate) coverage: Option<Coverage>,
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct PrefixRow {
    pub(crate) prefix: Key,
    pub(crate) keys: u64,
    pub(crate) live_bytes: u64,
    pub(crate) history_bytes: u64,
    pub(crate) watchers: u64,
    pub(crate) reads_per_second: Rate,
    pub(crate) writes_per_second: Rate,
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct ClientRow {
    #[serde(flatten)]
    pub(crate) id: ClientId,
    pub(crate) connections: u64,
    pub(crate) requests: u64,
    pub(crate) watchers: u64,
    pub(crate) watcher_lag: u64,
    pub(crate) lease_grants: u64,
    pub(crate) requests_per_second: Rate,
    pub(crate) writes_per_second: Rate,
    pub(crate) received_bytes_per_second: Rate,
    pub(crate) sent_bytes_per_second: Rate,
    pub(crate) work_per_second: Rate,
    /// The prefix to which it has written the most bytes.
    pub(crate) top_prefix: Option<Key>,
    #[serde(skip)]
    written: BTreeMap<Key, u64>,
}

/// A row of one member's report.
#[derive(Debug, Serialize)]
pub(crate) struct OnMember<T> {
    pub(crate) member: String,
    #[serde(flatten)]
    pub(crate) row: T,
    /// The member's clock at the time of the report.
    #[serde(skip)]
    pub(crate) reported_unix_ms: u64,
}

/// A report, and the counters of the one before it.
struct Interval<'a> {
    report: &'a Report,
    /// A member that is not available may have other keys than the cluster.
    is_available: bool,
    seconds: Option<f64>,
    prefixes: BTreeMap<&'a Key, &'a Prefix>,
    clients: BTreeMap<&'a ClientId, &'a Client>,
}

impl<'a> Interval<'a> {
    fn of(data: &MemberData<'a>) -> Option<Interval<'a>> {
        let Reading { value: report, at } = *data.usage.as_ref().ok()?;
        let previous = data.previous.filter(|previous| {
            let earlier = &previous.value;
            previous.at < *at
                && (&earlier.member_id, earlier.started_unix_ms)
                    == (&report.member_id, report.started_unix_ms)
        });
        let earlier = || previous.into_iter().map(|previous| &previous.value);
        Some(Interval {
            report,
            is_available: data.member.is_some_and(|member| member.is_available),
            seconds: previous.map(|previous| (*at - previous.at).as_secs_f64()),
            prefixes: earlier().flat_map(|report| &report.prefixes).map(|row| (&row.prefix, row)).collect(),
            clients: earlier().flat_map(|report| &report.clients).map(|row| (&row.id, row)).collect(),
        })
    }

    fn prefix_rate(&self, row: &Prefix, counter: fn(&Prefix) -> u64) -> Rate {
        let before = self.prefixes.get(&row.prefix).map_or(0, |before| counter(before));
        Some(counter(row).saturating_sub(before) as f64 / self.seconds?)
    }

    fn client_rate(&self, row: &Client, counter: fn(&Client) -> u64) -> Rate {
        let before = self.clients.get(&row.id).map_or(0, |before| counter(before));
        Some(counter(row).saturating_sub(before) as f64 / self.seconds?)
    }

    fn rate_of_all_clients(&self, counter: fn(&Client) -> u64) -> Rate {
        let rates = self.report.clients.iter().map(|row| self.client_rate(row, counter));
        rates.fold(self.seconds.map(|_| 0.0), plus)
    }
}

/// The sum of the rates that are known.
pub(crate) fn plus(one: Rate, other: Rate) -> Rate {
    one.into_iter().chain(other).reduce(|one, other| one + other)
}

fn add(total: &mut u64, more: u64) {
    *total = total.saturating_add(more);
}

impl From<&Overview> for Snapshot {
    fn from(overview: &Overview) -> Snapshot {
        let members = overview.members.iter().map(|member| {
            let readings = member.usage.as_deref().map_err(Unavailable::clone);
            MemberData {
                name: member.name.clone(),
                endpoint: &member.endpoint,
                member: Some(member),
                previous: readings.as_ref().ok().and_then(|all| all.iter().nth_back(1)),
                usage: readings.and_then(|all| all.last().ok_or(Unavailable::Unsupported)),
            }
        });
        let members =
            members.filter(|data| !(data.endpoint.is_empty() && overview.strays_cover_unknown_members()));
        let strays = overview.strays.iter().map(|(endpoint, reason)| MemberData {
            name: endpoint.clone(),
            endpoint,
            member: None,
            usage: Err(reason.clone()),
            previous: None,
        });
        let row = |finding: &Finding| FindingRow {
            severity: finding.severity.name(),
            kind: finding.kind.id(),
            member: finding.member.name.clone(),
            what: finding.what.clone(),
            peer_urls: finding.member.peer_urls.clone(),
            label: finding.member.label.clone(),
            is_problem: finding.severity > Severity::Note,
        };
        Snapshot {
            health: overview.health.clone(),
            findings: overview.findings.iter().map(row).collect(),
            ..Snapshot::of(&members.chain(strays).collect::<Vec<_>>())
        }
    }
}

impl Snapshot {
    pub(crate) fn of(members: &[MemberData<'_>]) -> Snapshot {
        let intervals: Vec<Interval<'_>> = members.iter().filter_map(Interval::of).collect();
        Snapshot {
            members: members.iter().map(member_row).collect(),
            prefixes: prefix_rows(&intervals),
            clients: client_rows(&intervals),
            watchers: on_members(&intervals, |report| &report.watchers),
            slow_requests: on_members(&intervals, |report| &report.slow_requests),
            limits: on_members(&intervals, |report| &report.limits),
            ..Snapshot::default()
        }
    }

    /// The most that any member has revealed.
    pub fn coverage(&self) -> Coverage {
        self.members.iter().filter_map(|member| member.coverage).max().unwrap_or(Coverage::Nothing)
    }

    /// One line of JSON.
    pub fn json(&self) -> String {
        serde_json::to_string(self).expect("it has no map and no failing serializer") + "\n"
    }
}

fn member_row(data: &MemberData<'_>) -> MemberRow {
    let interval = Interval::of(data);
    let rate = |counter| interval.as_ref()?.rate_of_all_clients(counter);
    let report = interval.as_ref().map(|interval| interval.report);
    let status = data.member.and_then(|member| member.status.as_ref().ok());
    let role = |status: &Status| match data.member {
        Some(member) if status.leader == Some(member.id) => "leader",
        Some(member) if member.is_learner => "learner",
        _ => "follower",
    };
    let (state, coverage) = match &data.usage {
        Ok(_) if data.member.is_some_and(|member| !member.is_available) => {
            ("unhealthy", Some(Coverage::Usage))
        }
        Ok(_) => ("ok", Some(Coverage::Usage)),
        Err(Unavailable::Unsupported) => ("unsupported", Some(Coverage::Status)),
        Err(Unavailable::NoCredentials | Unavailable::LoginFailed | Unavailable::Forbidden) => {
            ("denied", Some(Coverage::Status))
        }
        Err(Unavailable::Failed(_)) => ("failed", Some(Coverage::Status)),
        Err(_) => ("unreachable", status.map(|_| Coverage::Status)),
    };
    let describe = |reason: &Unavailable| match reason {
        Unavailable::Unreachable(why) | Unavailable::OutOfReach(why) => {
            format!("unreachable ({why}); run etcdctl doctor")
        }
        Unavailable::Failed(why) => format!("cannot read its usage ({why})"),
        other => other.to_string(),
    };
    let mut errors = status.map(|status| status.errors.clone()).unwrap_or_default();
    if report.is_some_and(|report| report.limits_file_invalid) {
        errors.push("--limits-file cannot be used, so the previous limits stay in force".to_owned());
    }
    if let Some(dropped) = report.and_then(|report| report.audit_dropped).filter(|dropped| *dropped > 0) {
        errors.push(format!("records dropped by the audit log so far: {dropped}"));
    }
    MemberRow {
        name: data.name.clone(),
        id: data.member.map(|member| member.id.to_string()),
        endpoint: data.endpoint.to_owned(),
        state,
        available: data.member.is_some_and(|member| member.is_available),
        problem: data.usage.as_ref().err().map(describe),
        role: status.map(role),
        version: status.map(|status| status.version.clone()),
        server: status.and_then(|status| status.server.clone()),
        db_bytes: status.map(|status| status.db_bytes),
        errors,
        connections: report
            .map(|report| report.clients.iter().map(|row| row.connections).fold(0, u64::saturating_add)),
        watchers: report.map(|report| report.watcher_count),
        requests_per_second: rate(|client| client.requests),
        received_bytes_per_second: rate(|client| client.received_bytes),
        sent_bytes_per_second: rate(|client| client.sent_bytes),
        coverage,
    }
}

fn prefix_rows(intervals: &[Interval<'_>]) -> Vec<PrefixRow> {
    let newest = intervals
        .iter()
        .max_by_key(|interval| (interval.is_available, interval.seconds.is_some(), interval.report.revision));
    let Some(newest) = newest else { return Vec::new() };
    let mut rows: BTreeMap<&[u8], PrefixRow> = BTreeMap::new();
    for row in &newest.report.prefixes {
        let stored = PrefixRow {
            prefix: row.prefix.clone(),
            keys: row.keys,
            live_bytes: row.live_bytes,
            history_bytes: row.history_bytes,
            writes_per_second: newest.prefix_rate(row, |row| row.writes),
            ..PrefixRow::default()
        };
        rows.insert(&row.prefix.0, stored);
    }
    for interval in intervals {
        for row in &interval.report.prefixes {
            // Members may list different prefixes. As in a report, the longest listed one counts.
            let mut shorter = (0..=row.prefix.0.len()).rev().map(|length| &row.prefix.0[..length]);
            let listed = shorter.find(|prefix| rows.contains_key(prefix)).unwrap_or_default();
            let sum = rows.entry(listed).or_default();
            sum.reads_per_second = plus(sum.reads_per_second, interval.prefix_rate(row, |row| row.reads));
            add(&mut sum.watchers, row.watchers);
        }
    }
    rows.into_values().collect()
}

fn client_rows(intervals: &[Interval<'_>]) -> Vec<ClientRow> {
    let mut rows: BTreeMap<&ClientId, ClientRow> = BTreeMap::new();
    for interval in intervals {
        for row in &interval.report.clients {
            let sum = rows.entry(&row.id).or_default();
            add(&mut sum.connections, row.connections);
            add(&mut sum.requests, row.requests);
            add(&mut sum.watchers, row.watchers);
            add(&mut sum.lease_grants, row.lease_grants);
            sum.watcher_lag = sum.watcher_lag.max(row.watcher_lag);
            let add_rate =
                |total: &mut Rate, counter| *total = plus(*total, interval.client_rate(row, counter));
            add_rate(&mut sum.requests_per_second, |row| row.requests);
            add_rate(&mut sum.writes_per_second, |row| row.writes);
            add_rate(&mut sum.received_bytes_per_second, |row| row.received_bytes);
            add_rate(&mut sum.sent_bytes_per_second, |row| row.sent_bytes);
            add_rate(&mut sum.work_per_second, |row| row.work);
            for written in &row.written {
                add(sum.written.entry(written.prefix.clone()).or_default(), written.bytes);
            }
        }
    }
    let finish = |(id, row): (&ClientId, ClientRow)| {
        let top_prefix =
            row.written.iter().max_by_key(|(_, bytes)| **bytes).map(|(prefix, _)| prefix.clone());
        ClientRow { id: id.clone(), top_prefix, ..row }
    };
    rows.into_iter().map(finish).collect()
}

fn on_members<T: Clone>(intervals: &[Interval<'_>], rows: fn(&Report) -> &Vec<T>) -> Vec<OnMember<T>> {
    let mut all = Vec::new();
    for Interval { report, .. } in intervals {
        let on_member = |row: &T| OnMember {
            member: report.name.clone(),
            row: row.clone(),
            reported_unix_ms: report.unix_ms,
        };
        all.extend(rows(report).iter().map(on_member));
    }
    all
}
