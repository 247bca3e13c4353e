//! Tables that sort, and that fit a width by shortening names and leaving out the least important columns.

use std::cmp::Ordering;

use gotext::quantity;
use usage::Key;
use usage::report::ClientId;

use crate::text;

const GAP: usize = 2;
/// Columns are left out before a name becomes shorter than this.
const NAME_WIDTH_MIN: usize = 20;

/// A cell can be made only in ways that escape its text.
#[derive(Clone, Debug)]
pub(crate) struct Cell {
    text: String,
    value: Option<f64>,
}

impl Cell {
    pub(crate) fn text(text: &str) -> Cell {
        Cell { text: text::escaped(text), value: None }
    }

    pub(crate) fn client(id: &ClientId) -> Cell {
        Cell { text: id.to_string(), value: None }
    }

    pub(crate) fn key(key: &Key) -> Cell {
        Cell { text: key.to_string(), value: None }
    }

    pub(crate) fn count(count: impl Into<Option<u64>>) -> Cell {
        Cell::rate(count.into().map(|count| count as f64))
    }

    pub(crate) fn rate(value: Option<f64>) -> Cell {
        Cell { text: value.map_or("-".into(), text::number), value }
    }

    pub(crate) fn bytes(value: Option<f64>) -> Cell {
        Cell { text: value.map_or("-".into(), |bytes| quantity::bytes(bytes as u64)), value }
    }

    pub(crate) fn seconds(seconds: f64) -> Cell {
        Cell { text: text::duration(seconds), value: Some(seconds) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// Aligned to the left, sorted from A to Z, and shortened if necessary.
    Name,
    /// Aligned to the right, and sorted from the largest down.
    Number,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Column {
    pub(crate) heading: &'static str,
    pub(crate) content: Content,
    /// The columns with the highest rank are left out first. Rank 0 is always shown.
    pub(crate) rank: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sort {
    pub(crate) column: usize,
    pub(crate) is_reversed: bool,
}

pub(crate) struct Table {
    pub(crate) columns: &'static [Column],
    pub(crate) rows: Vec<Vec<Cell>>,
}

impl Table {
    /// Rows that are equal in the sort column are ordered by all columns from the left, so they keep their places.
    pub(crate) fn sort(&mut self, sort: Sort) {
        let columns = self.columns;
        let compare = |one: &[Cell], other: &[Cell], at: usize| match columns[at].content {
            Content::Name => one[at].text.cmp(&other[at].text),
            Content::Number => other[at].value.unwrap_or(-1.0).total_cmp(&one[at].value.unwrap_or(-1.0)),
        };
        self.rows.sort_by(|one, other| {
            let order =
                std::iter::once(sort.column).chain(0..columns.len()).map(|at| compare(one, other, at));
            order.into_iter().find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
        });
        if sort.is_reversed {
            self.rows.reverse();
        }
    }

    /// The headings, and then one line for each row.
    pub(crate) fn lines(&self, sort: Sort, max_width: usize) -> Vec<String> {
        let heading = |(at, column): (usize, &Column)| {
            let mark = if at == sort.column { "*" } else { "" };
            Cell::text(&format!("{}{mark}", column.heading))
        };
        let headings: Vec<Cell> = self.columns.iter().enumerate().map(heading).collect();
        let widths = self.widths(&headings, sort, max_width);
        let line = |row: &Vec<Cell>| {
            let cells = widths.iter().map(|&(at, width)| {
                let cell = text::shorten(&row[at].text, width);
                let padding = " ".repeat(width - text::width(&cell));
                if self.columns[at].content == Content::Name { cell + &padding } else { padding + &cell }
            });
            text::cut(cells.collect::<Vec<_>>().join(&" ".repeat(GAP)).trim_end(), max_width).to_owned()
        };
        std::iter::once(&headings).chain(&self.rows).map(line).collect()
    }

    /// The index and the width of each column that is shown.
    fn widths(&self, headings: &[Cell], sort: Sort, max_width: usize) -> Vec<(usize, usize)> {
        let is_name = |at: usize| self.columns[at].content == Content::Name;
        let natural = |at: usize| {
            // Numbers get a fixed width, so that columns do not move between refreshes.
            let least = text::width(&headings[at].text).max(if is_name(at) { 0 } else { "100 kB".len() });
            (at, self.rows.iter().map(|row| text::width(&row[at].text)).fold(least, usize::max))
        };
        let mut shown: Vec<(usize, usize)> = (0..self.columns.len()).map(natural).collect();
        let capped =
            |(at, width): (usize, usize), cap: usize| if is_name(at) { width.min(cap) } else { width };
        let fits = |shown: &[(usize, usize)], cap: usize| {
            shown.iter().map(|column| capped(*column, cap) + GAP).sum::<usize>() - GAP <= max_width
        };
        while !fits(&shown, NAME_WIDTH_MIN) {
            let optional =
                shown.iter().map(|(at, _)| *at).filter(|at| *at != sort.column && self.columns[*at].rank > 0);
            let Some(dropped) = optional.max_by_key(|at| self.columns[*at].rank) else { break };
            shown.retain(|(at, _)| *at != dropped);
        }
        let widest = shown.iter().map(|(_, width)| *width).max().unwrap_or(0);
        let cap = (1..=widest).rev().find(|cap| fits(&shown, *cap)).unwrap_or(1);
        shown.into_iter().map(|column| (column.0, capped(column, cap))).collect()
    }
}
