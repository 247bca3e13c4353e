//! Keeps passwords out of what others can read: log lines, and `/debug/vars`.

/// What is shown in place of a password.
const HIDDEN: &str = "(not shown)";

/// Whether a flag or a variable with this name holds a password. Images have variables of their own, such as
/// `ETCD_ROOT_PASSWORD`.
fn is_secret(name: &str) -> bool {
    name.to_ascii_lowercase().contains("password")
}

/// The value of a flag or a variable as it may be shown.
pub fn shown<'a>(name: &str, value: &'a str) -> &'a str {
    if !value.is_empty() && is_secret(name) { HIDDEN } else { value }
}

/// A command line as it may be shown.
pub fn shown_arguments(words: &[String]) -> Vec<String> {
    let mut is_password = false;
    let show = |word: &String| match word.split_once('=') {
        _ if std::mem::take(&mut is_password) => HIDDEN.to_string(),
        _ if !word.starts_with('-') => word.clone(),
        Some((name, value)) => format!("{name}={}", shown(name, value)),
        None => {
            is_password = is_secret(word);
            word.clone()
        }
    };
    words.iter().map(show).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whoever could read the log, or reach the port for clients, knew the password of the discovery service.
    #[test]
    fn passwords_on_the_command_line_are_not_shown() {
        let shown = |line: &str| {
            let words: Vec<String> = line.split(' ').map(ToString::to_string).collect();
            shown_arguments(&words).join(" ")
        };
        for same in ["etcd --name a --auth-token=simple", "etcd --discovery-password= x", "etcd password=x"] {
            assert_eq!(shown(same), same);
        }
        assert_eq!(
            shown("etcd --discovery-password=a=b -discovery-password c --name d"),
            "etcd --discovery-password=(not shown) -discovery-password (not shown) --name d"
        );
    }
}
