//! Lays out a snapshot as plain text or as one frame of the live view, and changes that view when a key is pressed.

use std::collections::BTreeMap;

use doctor::State;
use gotext::quantity;

use crate::snapshot::{Coverage, Snapshot, plus};
use crate::table::Sort;
use crate::text::{self, escaped};
use crate::views::{Selection, View};

const HELP: &str = "q quit  1-5 view  </> sort  r reverse  up/down scroll  p pause";
const NO_USAGE: &str = "No member has reported its usage.";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) columns: usize,
    pub(crate) rows: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Style {
    Plain,
    Bold,
    Inverse,
}

/// A line without control characters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Line {
    pub(crate) style: Style,
    pub(crate) text: String,
}

impl Style {
    fn line(self, text: impl Into<String>) -> Line {
        Line { style: self, text: text.into() }
    }
}

/// What a key asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Quit,
    Show(View),
    NextView,
    /// By this many columns.
    MoveSort(isize),
    Reverse,
    /// By this many rows.
    Scroll(isize),
    Pause,
}

/// The state of the live view.
pub(crate) struct Screen {
    selection: Selection,
    first_row: usize,
    pub(crate) is_paused: bool,
}

impl Screen {
    pub(crate) fn new(selection: Selection) -> Screen {
        Screen { selection, first_row: 0, is_paused: false }
    }

    pub(crate) fn apply(&mut self, action: Action) {
        let view = self.selection.view;
        let sort = &mut self.selection.sorts[view as usize];
        match action {
            Action::Quit => {}
            Action::Show(view) => self.selection.view = view,
            Action::NextView => self.selection.view = View::ALL[(view as usize + 1) % View::ALL.len()],
            Action::MoveSort(step) => {
                let count = view.columns().len();
                *sort = Sort {
                    column: (sort.column + count).saturating_add_signed(step) % count,
                    is_reversed: false,
                };
            }
            Action::Reverse => sort.is_reversed = !sort.is_reversed,
            Action::Scroll(rows) => return self.first_row = self.first_row.saturating_add_signed(rows),
            Action::Pause => return self.is_paused = !self.is_paused,
        }
        self.first_row = 0;
    }

    /// Exactly `size.rows` lines, none of them wider than `size.columns`.
    pub(crate) fn frame(&mut self, snapshot: &Snapshot, size: Size) -> Vec<Line> {
        let mut lines =
            vec![Style::Bold.line(self.tabs(size.columns)), Style::Plain.line(snapshot.headline())];
        let notes = snapshot.notes().into_iter().flat_map(|note| text::wrap(&note, size.columns));
        lines.extend(notes.take(size.rows / 3).map(|note| Style::Bold.line(note)));
        lines.push(Style::Plain.line(""));
        let height = size.rows.saturating_sub(lines.len() + 1);
        let view = self.selection.view;
        let mut position = String::new();
        if view == View::Summary {
            let fits = |rows: &usize| summary_height(snapshot, *rows) <= height;
            let rows = (1..=height).rev().find(fits).unwrap_or(1);
            lines.extend(snapshot.summary(&self.selection, size.columns, rows));
        } else {
            let (count, visible) = (snapshot.row_count(view), height.saturating_sub(1));
            self.first_row = self.first_row.min(count.saturating_sub(visible));
            let rows = self.first_row..count.min(self.first_row + visible);
            if count > visible {
                position = format!("  rows {}-{} of {count}", rows.start + 1, rows.end);
            }
            lines.extend(snapshot.section(&self.selection, view, size.columns, rows));
        }
        lines.resize(size.rows.saturating_sub(1), Style::Plain.line(""));
        lines.push(Style::Plain.line(format!("{HELP}{position}")));
        for line in &mut lines {
            line.text.truncate(text::cut(&line.text, size.columns).len());
        }
        lines
    }

    /// A narrow terminal shows only the name of the current view.
    fn tabs(&self, columns: usize) -> String {
        let paused = if self.is_paused { " PAUSED" } else { "" };
        let tab = |view: View| match view == self.selection.view {
            true => format!("[{} {}]", view as usize + 1, view.name()),
            false => format!(" {} {} ", view as usize + 1, view.name()),
        };
        let all = View::ALL.map(tab).concat() + paused;
        if all.len() <= columns { all } else { tab(self.selection.view) + paused }
    }
}

/// The views that follow the members in the summary.
fn summarized(snapshot: &Snapshot) -> impl Iterator<Item = View> {
    View::ALL.into_iter().skip(1).filter(|view| match view {
        View::Watchers => snapshot.watchers.iter().any(|watcher| watcher.row.lag > 0),
        view => snapshot.row_count(*view) > 0,
    })
}

/// The lines of a summary that shows at most `rows` rows of each view.
fn summary_height(snapshot: &Snapshot, rows: usize) -> usize {
    let sections = summarized(snapshot).map(|view| 2 + snapshot.row_count(view).min(rows));
    1 + snapshot.members.len() + sections.sum::<usize>()
}

impl Snapshot {
    /// Text without escape sequences, in which no name is shortened. Each table has at most `rows` rows.
    pub fn text(&self, selection: &Selection, rows: usize) -> String {
        let mut lines = vec![self.headline()];
        lines.extend(self.notes());
        lines.push(String::new());
        let body = match selection.view {
            View::Summary => self.summary(selection, usize::MAX, rows),
            view => self.section(selection, view, usize::MAX, 0..rows),
        };
        lines.into_iter().chain(body.into_iter().map(|line| line.text)).map(|line| line + "\n").collect()
    }

    fn row_count(&self, view: View) -> usize {
        match view {
            View::Summary => self.members.len(),
            View::Prefixes => self.prefixes.len(),
            View::Clients => self.clients.len(),
            View::Watchers => self.watchers.len(),
            View::Slow => self.slow_requests.len(),
        }
    }

    fn summary(&self, selection: &Selection, columns: usize, rows: usize) -> Vec<Line> {
        let mut lines = self.section(selection, View::Summary, columns, 0..self.members.len());
        for view in summarized(self) {
            lines.push(Style::Plain.line(""));
            lines.extend(self.section(selection, view, columns, 0..rows));
        }
        lines
    }

    fn section(
        &self,
        selection: &Selection,
        view: View,
        columns: usize,
        rows: std::ops::Range<usize>,
    ) -> Vec<Line> {
        if self.row_count(view) == 0 {
            let is_known = self.coverage() == Coverage::Usage;
            return vec![Style::Plain.line(if is_known { view.empty_message() } else { NO_USAGE })];
        }
        let sort = selection.sorts[view as usize];
        let mut table = view.table(self, sort);
        table.rows = table.rows.into_iter().skip(rows.start).take(rows.len()).collect();
        let styles = std::iter::once(Style::Inverse).chain(std::iter::repeat(Style::Plain));
        styles.zip(table.lines(sort, columns)).map(|(style, line)| style.line(line)).collect()
    }

    fn headline(&self) -> String {
        if self.members.is_empty() {
            return "Connecting to the cluster".to_owned();
        }
        let reporting = self.members.iter().filter(|member| member.problem.is_none()).count();
        let members = format!("{reporting} of {} members", self.members.len());
        if reporting == 0 {
            return members + " report their usage";
        }
        let rate = |rate: Option<f64>| rate.map_or("-".into(), text::number);
        let requests = self.members.iter().map(|member| member.requests_per_second).fold(None, plus);
        let writes = self.prefixes.iter().map(|row| row.writes_per_second).fold(None, plus);
        let keys = self.prefixes.iter().map(|row| row.keys as f64).fold(0.0, |sum, keys| sum + keys);
        let bytes = self.prefixes.iter().map(|row| row.history_bytes).fold(0, u64::saturating_add);
        format!(
            "{members}, {} requests/s, {} writes/s, {} keys, {} with history",
            rate(requests),
            rate(writes),
            text::number(keys),
            quantity::bytes(bytes)
        )
    }

    /// The health of the cluster. Then what is wrong or missing, each once with the members that it concerns.
    fn notes(&self) -> Vec<String> {
        let mut notes: BTreeMap<String, Vec<String>> = BTreeMap::new();
        let mut add = |note: &str, member: &str| {
            // Quotation marks are harmless here, and common in error messages.
            let names = notes.entry(escaped(note.trim()).replace("\\\"", "\"")).or_default();
            names.push(if member.is_empty() { "cluster".to_owned() } else { escaped(member) });
        };
        for member in &self.members {
            member.problem.iter().for_each(|problem| add(problem, &member.name));
        }
        let is_unreachable =
            |name: &str| self.members.iter().any(|one| one.name == name && one.coverage.is_none());
        // The label of a member with a shared name matches no name, so its findings are always shown.
        for finding in self.findings.iter().filter(|one| one.is_problem && !is_unreachable(&one.label)) {
            add(&format!("{}: {} [{}]", finding.severity, finding.what, finding.kind), &finding.label);
        }
        for limit in self.limits.iter().filter(|limit| limit.row.exceeded > 0) {
            let name = escaped(&limit.row.name).replace("\\\"", "\"");
            let verb = if limit.row.warn_only { "over the warn-only" } else { "rejected by the" };
            let note = format!("requests {verb} limit {name} so far: {}", limit.row.exceeded);
            notes.entry(note).or_default().push(escaped(&limit.member));
        }
        let line = |(note, mut names): (String, Vec<String>)| {
            names.sort();
            format!("{}: {note}", names.join(", "))
        };
        let health = self.health.iter().map(|health| {
            let advice = if health.state() == State::Healthy { "" } else { " Run etcdctl doctor." };
            format!("Health: {}. {}{advice}", health.summary(), health.sentences().join(" "))
        });
        health.chain(notes.into_iter().map(line)).collect()
    }
}
