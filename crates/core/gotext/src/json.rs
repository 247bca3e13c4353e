//! JSON strings. Go's `encoding/json` and etcd's log lines escape different characters.

use std::fmt::Write;

/// Appends `text` as `encoding/json` writes it, which also escapes characters that are special in HTML.
pub fn put(out: &mut String, text: &str) {
    put_with(out, text, |out, c| match c {
        '\u{8}' => out.push_str("\\b"),
        '\u{c}' => out.push_str("\\f"),
        '\0'..='\u{1f}' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => escape(out, c),
        c => out.push(c),
    });
}

/// Appends `text` as etcd's log lines have it.
pub fn put_log(out: &mut String, text: &str) {
    put_with(out, text, |out, c| if c < ' ' { escape(out, c) } else { out.push(c) });
}

/// Appends a list of strings, each as [`put`] writes it.
pub fn put_list(out: &mut String, list: &[String]) {
    out.push('[');
    for (i, text) in list.iter().enumerate() {
        if i > 0 {
            out.push(',');
        }
        put(out, text);
    }
    out.push(']');
}

fn put_with(out: &mut String, text: &str, other: impl Fn(&mut String, char)) {
    out.push('"');
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            c => other(out, c),
        }
    }
    out.push('"');
}

fn escape(out: &mut String, c: char) {
    write!(out, "\\u{:04x}", u32::from(c)).expect("a string grows");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_escaped_as_go_does() {
        let text = "a\"\\<&>\u{2028}\u{1}\u{8}\n".to_owned();
        let (mut out, mut log) = (String::new(), String::new());
        put_list(&mut out, &[text.clone(), "ü".to_owned()]);
        assert_eq!(out, r#"["a\"\\\u003c\u0026\u003e\u2028\u0001\b\n","ü"]"#);
        put_log(&mut log, &text);
        assert_eq!(log, "\"a\\\"\\\\<&>\u{2028}\\u0001\\u0008\\n\"");
    }
}
