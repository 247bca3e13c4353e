//! Quoting for the commands that messages suggest.

/// A word for a command line, in quotes if a shell would otherwise split or interpret it.
#[must_use]
pub fn for_shell(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:,=@%+".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', "'\\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_for_a_shell() {
        assert_eq!(for_shell("http://a:1,b"), "http://a:1,b");
        assert_eq!(for_shell("it's $HOME"), "'it'\\''s $HOME'");
    }
}
