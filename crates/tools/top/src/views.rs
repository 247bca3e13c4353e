//! The views and their columns.

use usage::Key;
use usage::report::{SlowRequest, Watcher};

use crate::Error;
use crate::snapshot::{ClientRow, MemberRow, OnMember, PrefixRow, Snapshot};
use crate::table::{Cell, Column, Content, Sort, Table};

/// What is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum View {
    /// The members, followed by the first rows of the other views.
    Summary,
    /// Space, reads and writes by key prefix.
    Prefixes,
    /// Requests and traffic by client.
    Clients,
    /// Watchers and their lag.
    Watchers,
    /// The slowest recent requests.
    Slow,
}

const fn name(heading: &'static str, rank: u8) -> Column {
    Column { heading, content: Content::Name, rank }
}

const fn number(heading: &'static str, rank: u8) -> Column {
    Column { heading, content: Content::Number, rank }
}

const MEMBERS: &[Column] = &[
    name("MEMBER", 0),
    name("STATE", 1),
    name("ROLE", 2),
    number("DB", 4),
    number("REQ/S", 3),
    number("IN/S", 6),
    number("OUT/S", 6),
    number("CONNS", 7),
    number("WATCHERS", 5),
    name("VERSION", 8),
    name("ENDPOINT", 9),
    name("SERVER", 5),
];
const PREFIXES: &[Column] = &[
    number("WRITES/S", 1),
    number("READS/S", 3),
    number("HISTORY", 2),
    number("LIVE", 5),
    number("KEYS", 4),
    number("WATCHERS", 6),
    name("PREFIX", 0),
];
const CLIENTS: &[Column] = &[
    number("REQ/S", 1),
    number("WRITES/S", 2),
    number("IN/S", 4),
    number("OUT/S", 4),
    number("WORK/S", 5),
    number("REQUESTS", 9),
    number("CONNS", 8),
    number("WATCHERS", 7),
    number("LAG", 6),
    number("LEASES", 9),
    name("CLIENT", 0),
    name("TOP-PREFIX", 3),
];
const WATCHERS: &[Column] =
    &[number("LAG", 1), name("MEMBER", 3), name("CLIENT", 2), name("REMOTE", 4), name("RANGE", 0)];
const SLOW: &[Column] = &[
    number("TOOK", 1),
    name("STAGE", 3),
    number("IN-STAGE", 7),
    number("AGO", 5),
    name("MEMBER", 6),
    name("CLIENT", 4),
    name("METHOD", 2),
    name("KEY", 0),
];

impl View {
    /// In the order of their keys.
    pub const ALL: [View; 5] = [View::Summary, View::Prefixes, View::Clients, View::Watchers, View::Slow];

    /// As in `--view`.
    pub fn name(self) -> &'static str {
        match self {
            View::Summary => "summary",
            View::Prefixes => "prefixes",
            View::Clients => "clients",
            View::Watchers => "watchers",
            View::Slow => "slow",
        }
    }

    pub(crate) fn columns(self) -> &'static [Column] {
        match self {
            View::Summary => MEMBERS,
            View::Prefixes => PREFIXES,
            View::Clients => CLIENTS,
            View::Watchers => WATCHERS,
            View::Slow => SLOW,
        }
    }

    pub(crate) fn column_names(self) -> Vec<String> {
        self.columns().iter().map(|column| column.heading.to_lowercase()).collect()
    }

    pub(crate) fn empty_message(self) -> &'static str {
        match self {
            View::Summary => "No members.",
            View::Prefixes => "No keys.",
            View::Clients => "No clients.",
            View::Watchers => "No watchers.",
            View::Slow => "No slow requests in the last minutes.",
        }
    }

    pub(crate) fn table(self, snapshot: &Snapshot, sort: Sort) -> Table {
        let rows = match self {
            View::Summary => snapshot.members.iter().map(member).collect(),
            View::Prefixes => snapshot.prefixes.iter().map(prefix).collect(),
            View::Clients => snapshot.clients.iter().map(client).collect(),
            View::Watchers => snapshot.watchers.iter().map(watcher).collect(),
            View::Slow => snapshot.slow_requests.iter().map(slow_request).collect(),
        };
        let mut table = Table { columns: self.columns(), rows };
        table.sort(sort);
        table
    }
}

/// The view that is shown, and the order of each view.
#[derive(Clone, Debug)]
pub struct Selection {
    pub(crate) view: View,
    pub(crate) sorts: [Sort; View::ALL.len()],
}

impl Selection {
    /// From the names of a view and of one of its columns. Without a column, the view is sorted by its first.
    pub fn parse(view: &str, column: Option<&str>) -> Result<Selection, Error> {
        let found = View::ALL.into_iter().find(|known| known.name() == view);
        let view = found.ok_or_else(|| Error::UnknownView(view.to_owned()))?;
        let mut sorts = [Sort { column: 0, is_reversed: false }; View::ALL.len()];
        if let Some(name) = column {
            let found = view.columns().iter().position(|column| column.heading.eq_ignore_ascii_case(name));
            sorts[view as usize].column = found.ok_or_else(|| Error::UnknownColumn(view, name.to_owned()))?;
        }
        Ok(Selection { view, sorts })
    }
}

fn member(row: &MemberRow) -> Vec<Cell> {
    vec![
        Cell::text(&row.name),
        Cell::text(row.state),
        Cell::text(row.role.unwrap_or("-")),
        Cell::bytes(row.db_bytes.map(|bytes| bytes as f64)),
        Cell::rate(row.requests_per_second),
        Cell::bytes(row.received_bytes_per_second),
        Cell::bytes(row.sent_bytes_per_second),
        Cell::count(row.connections),
        Cell::count(row.watchers),
        Cell::text(row.version.as_deref().unwrap_or("-")),
        Cell::text(&row.endpoint),
        Cell::text(&row.server.as_ref().map_or("-".to_owned(), ToString::to_string)),
    ]
}

fn prefix_cell(prefix: &Key) -> Cell {
    if prefix.0.is_empty() { Cell::text("(other keys)") } else { Cell::key(prefix) }
}

fn prefix(row: &PrefixRow) -> Vec<Cell> {
    vec![
        Cell::rate(row.writes_per_second),
        Cell::rate(row.reads_per_second),
        Cell::bytes(Some(row.history_bytes as f64)),
        Cell::bytes(Some(row.live_bytes as f64)),
        Cell::count(row.keys),
        Cell::count(row.watchers),
        prefix_cell(&row.prefix),
    ]
}

fn client(row: &ClientRow) -> Vec<Cell> {
    vec![
        Cell::rate(row.requests_per_second),
        Cell::rate(row.writes_per_second),
        Cell::bytes(row.received_bytes_per_second),
        Cell::bytes(row.sent_bytes_per_second),
        Cell::rate(row.work_per_second),
        Cell::count(row.requests),
        Cell::count(row.connections),
        Cell::count(row.watchers),
        Cell::count(row.watcher_lag),
        Cell::count(row.lease_grants),
        Cell::client(&row.id),
        row.top_prefix.as_ref().map_or(Cell::text("-"), prefix_cell),
    ]
}

fn watcher(OnMember { member, row, .. }: &OnMember<Watcher>) -> Vec<Cell> {
    let (key, end) = (&row.key.0[..], &row.range_end.0[..]);
    let range: &[&[u8]] = match (key, end) {
        (_, []) => &[key],
        ([] | [0], [0]) => &[b"(all keys)"],
        (_, [0]) => &[key, b" and after"],
        _ if end == ::client::prefix_end(key) => &[key, b" (prefix)"],
        _ => &[key, b" to ", end],
    };
    let range = Cell::key(&Key(range.concat()));
    vec![Cell::count(row.lag), Cell::text(member), Cell::client(&row.client), Cell::text(&row.remote), range]
}

fn slow_request(OnMember { member, row, reported_unix_ms }: &OnMember<SlowRequest>) -> Vec<Cell> {
    vec![
        Cell::seconds(row.duration_us as f64 / 1e6),
        Cell::text(row.stage.name()),
        Cell::seconds(row.stage_us as f64 / 1e6),
        Cell::seconds(reported_unix_ms.saturating_sub(row.unix_ms).div_ceil(1000) as f64),
        Cell::text(member),
        Cell::client(&row.client),
        Cell::text(row.method.rsplit('/').next().unwrap_or_default()),
        Cell::key(&row.key),
    ]
}
