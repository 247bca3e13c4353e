//! Text that is safe for a terminal, its width there, and short forms of numbers.

use std::ops::RangeInclusive;

use usage::Key;

/// The East Asian scripts and emoji that take two cells (Unicode Standard Annex 11), rounded to whole blocks. Terminals
/// disagree about some characters anyway, so the live view also turns off line wrapping.
const WIDE: [RangeInclusive<char>; 13] = [
    '\u{1100}'..='\u{115f}',
    '\u{2e80}'..='\u{303e}',
    '\u{3041}'..='\u{4dbf}',
    '\u{4e00}'..='\u{a4cf}',
    '\u{a960}'..='\u{a97f}',
    '\u{ac00}'..='\u{d7a3}',
    '\u{f900}'..='\u{faff}',
    '\u{fe30}'..='\u{fe6f}',
    '\u{ff01}'..='\u{ff60}',
    '\u{ffe0}'..='\u{ffe6}',
    '\u{1f300}'..='\u{1f6ff}',
    '\u{1f900}'..='\u{1faff}',
    '\u{20000}'..='\u{3fffd}',
];
/// The common combining marks and variation selectors, which take no cell.
const COMBINING: [RangeInclusive<char>; 7] = [
    '\u{300}'..='\u{36f}',
    '\u{1ab0}'..='\u{1aff}',
    '\u{1dc0}'..='\u{1dff}',
    '\u{20d0}'..='\u{20ff}',
    '\u{3099}'..='\u{309a}',
    '\u{fe00}'..='\u{fe0f}',
    '\u{fe20}'..='\u{fe2f}',
];
/// Stands for the part of a text that does not fit.
const ELLIPSIS: &str = "..";

/// Escapes what a server or a client has chosen.
pub(crate) fn escaped(text: &str) -> String {
    Key::from(text.as_bytes()).to_string()
}

fn cells(character: char) -> usize {
    match character {
        ..'\u{300}' => 1,
        _ if COMBINING.iter().any(|range| range.contains(&character)) => 0,
        _ if WIDE.iter().any(|range| range.contains(&character)) => 2,
        _ => 1,
    }
}

pub(crate) fn width(text: &str) -> usize {
    text.chars().map(cells).sum()
}

/// The length in bytes of the first characters that fit.
fn fitting(characters: impl Iterator<Item = char>, max: usize) -> usize {
    let mut used = 0;
    let fits = |character: &char| {
        used += cells(*character);
        used <= max
    };
    characters.take_while(fits).map(char::len_utf8).sum()
}

/// The start of a text.
pub(crate) fn cut(text: &str, max: usize) -> &str {
    &text[..fitting(text.chars(), max)]
}

/// Leaves out the middle, because keys with a common prefix differ at their end.
pub(crate) fn shorten(text: &str, max: usize) -> String {
    if width(text) <= max || max <= ELLIPSIS.len() {
        return cut(text, max).to_owned();
    }
    let head = cut(text, (max - ELLIPSIS.len()) / 3);
    let tail = fitting(text.chars().rev(), max - ELLIPSIS.len() - width(head));
    format!("{head}{ELLIPSIS}{}", &text[text.len() - tail..])
}

/// Breaks a text between words.
pub(crate) fn wrap(text: &str, max: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if width(line) + 1 + width(word) <= max => *line += &format!(" {word}"),
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

/// Like `0`, `0.5`, `9999`, `12.3k` or `4.5M`.
pub(crate) fn number(value: f64) -> String {
    match value {
        ..10.0 if value.fract() != 0.0 => format!("{value:.1}"),
        ..1e4 => format!("{value:.0}"),
        ..1e6 => format!("{:.1}k", value / 1e3),
        ..1e9 => format!("{:.1}M", value / 1e6),
        _ => format!("{:.1}G", value / 1e9),
    }
}

/// Like `250ms`, `1.5s` or `12m`.
pub(crate) fn duration(seconds: f64) -> String {
    match seconds {
        ..1.0 => format!("{}ms", number(seconds * 1e3)),
        ..120.0 => format!("{}s", number(seconds)),
        _ => format!("{:.0}m", seconds / 60.0),
    }
}
