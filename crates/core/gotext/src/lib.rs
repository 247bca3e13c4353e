//! Reads and writes text as Go does, because scripts compare it: quoted strings, JSON strings, numbers,
//! sizes, durations and messages of the operating system.
//!
//! What it must not know: etcd, or any other crate of this project.
//!
//! Reading order: `quote.rs` and `printable.rs` (`%q`), `json.rs` (strings) and `syntax.rs` (what is wrong with
//! JSON), `number.rs` (`strconv`), `quantity.rs` (sizes and `time.Duration`), `shell.rs` (quoting for a shell).

pub mod json;
pub mod number;
mod printable;
pub mod quantity;
mod quote;
mod shell;
pub mod syntax;

pub use quote::{quote, unquote};
pub use shell::for_shell;

/// The message of an operating system error as Go prints it: in lower case, without the error number.
#[must_use]
pub fn os_words(error: &std::io::Error) -> String {
    let text = error.to_string();
    match text.split_once(" (os error") {
        Some((words, _)) => words.to_lowercase(),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn errors_of_the_system_have_no_number() {
        let words = |error| super::os_words(&error);
        assert_eq!(words(std::io::Error::from_raw_os_error(2)), "no such file or directory");
        assert_eq!(words(std::io::Error::other("TLS: no")), "TLS: no");
    }
}
