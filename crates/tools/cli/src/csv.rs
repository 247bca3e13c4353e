//! One line of comma-separated texts, as Go's tools read and write lists. Quotes keep a text with commas
//! together.

/// The texts of the first line that has any. Errors have the words of Go's package `csv`.
pub(super) fn read(text: &str) -> Result<Vec<String>, String> {
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let text = text.replace("\r\n", "\n");
    let mut rest = text.trim_start_matches('\n');
    let first = 1 + text.len() - rest.len();
    if rest.is_empty() {
        return Err("EOF".to_owned());
    }
    let start = rest;
    let fault = |left: &str, what: &str| {
        let before = &start[..start.len() - left.len()];
        let (line, column) = (
            first + before.matches('\n').count(),
            before.len() - before.rfind('\n').map_or(0, |at| at + 1) + 1,
        );
        let record = if line == first { String::new() } else { format!("record on line {first}; ") };
        Err(format!("{record}parse error on line {line}, column {column}: {what}"))
    };
    let mut texts = Vec::new();
    loop {
        let after = if let Some(mut inner) = rest.strip_prefix('"') {
            let mut text = String::new();
            loop {
                let Some((part, after)) = inner.split_once('"') else {
                    return fault("", "extraneous or missing \" in quoted-field");
                };
                text.push_str(part);
                match after.strip_prefix('"') {
                    Some(after) => {
                        text.push('"');
                        inner = after;
                    }
                    None if after.is_empty() || after.starts_with([',', '\n']) => {
                        texts.push(text);
                        break after;
                    }
                    None => return fault(&inner[part.len()..], "extraneous or missing \" in quoted-field"),
                }
            }
        } else {
            let (text, after) = rest.split_at(rest.find([',', '\n']).unwrap_or(rest.len()));
            if let Some(at) = text.find('"') {
                return fault(&rest[at..], "bare \" in non-quoted-field");
            }
            texts.push(text.to_owned());
            after
        };
        match after.strip_prefix(',') {
            Some(after) => rest = after,
            None => return Ok(texts),
        }
    }
}

/// Writes what [`read`] reads.
pub(super) fn write(texts: &[String]) -> String {
    let quoted = |text: &String| match text.contains([',', '"', '\n', '\r']) {
        true => format!("\"{}\"", text.replace('"', "\"\"")),
        false => text.clone(),
    };
    texts.iter().map(quoted).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_read_as_go_reads_them() {
        for (text, texts) in [
            ("a:1,b:1", &["a:1", "b:1"][..]),
            ("\"a:1\",\"b:1\"", &["a:1", "b:1"]),
            ("\"a,b\",\"c\"\"d\"", &["a,b", "c\"d"]),
            ("a:1,\nb:1", &["a:1", ""]),
            ("\n\na:1\r\nb:1", &["a:1"]),
            (",a", &["", "a"]),
            ("a, b ", &["a", " b "]),
            ("'a'", &["'a'"]),
            ("", &[]),
        ] {
            let read = read(text).unwrap();
            assert_eq!(read, texts, "{text:?}");
            assert_eq!(super::read(&write(&read)).unwrap(), texts);
        }
    }

    #[test]
    fn wrong_quotes_are_named_by_their_place() {
        for (text, why) in [
            ("127.0.0.1:20001\"", "parse error on line 1, column 16: bare \" in non-quoted-field"),
            (
                "\"127.0.0.1:20001",
                "parse error on line 1, column 17: extraneous or missing \" in quoted-field",
            ),
            (
                "\"127.0.0.1:20001\"x",
                "parse error on line 1, column 17: extraneous or missing \" in quoted-field",
            ),
            (" \"a\"", "parse error on line 1, column 2: bare \" in non-quoted-field"),
            ("\n", "EOF"),
        ] {
            assert_eq!(read(text).unwrap_err(), why, "{text:?}");
        }
    }
}
