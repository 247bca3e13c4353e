//! `resolv.conf(5)`: which servers to ask, for which names, and for how long.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use super::message::NAME_MAX;

/// The path of the file.
const FILE: &str = "/etc/resolv.conf";
/// The file with the name of this machine.
const HOST_NAME: &str = "/proc/sys/kernel/hostname";
/// Maximum number of bytes that are read.
const FILE_MAX: usize = 64 << 10;
/// Maximum number of servers that are asked. Further ones are ignored.
const SERVERS_MAX: usize = 3;
/// Limits of the options, as in libc, so that a typo cannot cause an endless wait.
const NDOTS_MAX: usize = 15;
const TIMEOUT_MAX: u64 = 30;
const ATTEMPTS_MAX: usize = 5;
/// Maximum number of domains in the search list.
const SEARCH_MAX: usize = 32;
const PORT: u16 = 53;

/// The settings of `resolv.conf`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) servers: Vec<SocketAddr>,
    /// The domains of the search list, each with a dot at its end.
    pub(super) search: Vec<String>,
    /// A name with at least this many dots is first tried without the search list.
    pub(super) ndots: usize,
    /// Time limit for each query to each server.
    pub(super) timeout: Duration,
    /// How many times all servers are tried.
    pub(super) attempts: usize,
    /// Use TCP only.
    pub(super) tcp_only: bool,
    /// Queries do not all begin with the first server.
    pub(super) rotate: bool,
    /// The queries for A and AAAA records are sent one after the other.
    pub(super) single_request: bool,
    /// No queries for AAAA records are sent.
    pub(super) no_aaaa: bool,
}

impl Settings {
    /// Reads the system's settings. Without a file, a server on this machine is assumed.
    pub(super) fn of_system() -> Settings {
        let read = |path: &str| std::fs::read(path).unwrap_or_default();
        let mut file = read(FILE);
        file.truncate(FILE_MAX);
        Settings::parse(&String::from_utf8_lossy(&file), String::from_utf8_lossy(&read(HOST_NAME)).trim())
    }

    /// Parses the text of the file. `host` is the name of this machine. Its domain is searched if the file
    /// names none.
    pub(super) fn parse(text: &str, host: &str) -> Settings {
        let mut settings = Settings {
            servers: Vec::new(),
            search: Vec::new(),
            ndots: 1,
            timeout: Duration::from_secs(5),
            attempts: 2,
            tcp_only: false,
            rotate: false,
            single_request: false,
            no_aaaa: false,
        };
        for line in text.lines().filter(|line| !line.starts_with([';', '#'])) {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => {
                    if let Some(mut server) = words.next().and_then(super::files::literal) {
                        server.set_port(PORT);
                        settings.servers.push(server);
                    }
                }
                Some("domain") => settings.search = words.take(1).map(rooted).collect(),
                Some("search") => settings.search = words.filter(|word| *word != ".").map(rooted).collect(),
                Some("options") => words.for_each(|word| settings.option(word)),
                _ => {}
            }
        }
        settings.servers.truncate(SERVERS_MAX);
        settings.search.truncate(SEARCH_MAX);
        if settings.servers.is_empty() {
            settings.servers = vec![at(Ipv4Addr::LOCALHOST.into()), at(Ipv6Addr::LOCALHOST.into())];
        }
        if settings.search.is_empty() {
            let domain = host.split_once('.').map(|(_, domain)| domain).filter(|domain| !domain.is_empty());
            settings.search.extend(domain.map(rooted));
        }
        settings
    }

    fn option(&mut self, word: &str) {
        let number = |digits: &str| digits.parse::<u64>().unwrap_or(0);
        match word.split_once(':') {
            Some(("ndots", digits)) => self.ndots = (number(digits) as usize).min(NDOTS_MAX),
            Some(("timeout", digits)) => {
                self.timeout = Duration::from_secs(number(digits).clamp(1, TIMEOUT_MAX));
            }
            Some(("attempts", digits)) => self.attempts = (number(digits) as usize).clamp(1, ATTEMPTS_MAX),
            None if matches!(word, "use-vc" | "usevc" | "tcp") => self.tcp_only = true,
            None if word == "rotate" => self.rotate = true,
            None if word == "no-aaaa" => self.no_aaaa = true,
            None if matches!(word, "single-request" | "single-request-reopen") => self.single_request = true,
            _ => {}
        }
    }

    /// The fully qualified names that a name may stand for, in the order in which they are tried.
    pub(super) fn names(&self, name: &str) -> Vec<String> {
        if name.ends_with('.') {
            return vec![name.to_owned()];
        }
        let as_it_stands = format!("{name}.");
        let mut names: Vec<String> = self.search.iter().map(|suffix| format!("{name}.{suffix}")).collect();
        let is_label = |label: &str| (1..=63).contains(&label.len());
        names.retain(|name| name.len() <= NAME_MAX + 1 && name.split_terminator('.').all(is_label));
        if name.matches('.').count() >= self.ndots {
            names.insert(0, as_it_stands);
        } else {
            names.push(as_it_stands);
        }
        names
    }
}

fn at(address: IpAddr) -> SocketAddr {
    SocketAddr::new(address, PORT)
}

fn rooted(name: &str) -> String {
    if name.ends_with('.') { name.to_owned() } else { format!("{name}.") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_search_list_and_options_are_parsed() {
        let text = "# comment\n; another\nnameserver 10.0.0.1\nnameserver x\nnameserver ::1\nsearch a.test b.test.\n\
                    options ndots:2 timeout:1 attempts:3 use-vc rotate\nsortlist 1\n";
        let settings = Settings::parse(text, "h.c.test");
        assert_eq!(settings.servers, ["10.0.0.1:53".parse().unwrap(), "[::1]:53".parse().unwrap()]);
        assert_eq!(settings.search, ["a.test.", "b.test."]);
        assert_eq!(
            (settings.ndots, settings.timeout.as_secs(), settings.attempts, settings.tcp_only),
            (2, 1, 3, true)
        );
        assert_eq!(settings.names("x.y"), ["x.y.a.test.", "x.y.b.test.", "x.y."]);
        assert_eq!(settings.names("x.y.z"), ["x.y.z.", "x.y.z.a.test.", "x.y.z.b.test."]);
        assert_eq!(settings.names("x."), ["x."]);
    }

    #[test]
    fn without_a_file_a_local_server_is_asked() {
        let settings = Settings::parse("", "h.c.test");
        assert_eq!(settings.servers, ["127.0.0.1:53".parse().unwrap(), "[::1]:53".parse().unwrap()]);
        assert_eq!((settings.search, settings.ndots, settings.attempts), (vec!["c.test.".to_owned()], 1, 2));
        assert!(Settings::parse("", "h").search.is_empty() && Settings::parse("", "h.").search.is_empty());
    }

    #[test]
    fn options_are_limited() {
        let many = "nameserver 10.0.0.1\n".repeat(50) + "options timeout:99999 attempts:0 ndots:-1\n";
        let settings = Settings::parse(&(many + "options attempts:1000000\n"), "");
        assert_eq!((settings.servers.len(), settings.timeout.as_secs(), settings.attempts), (3, 30, 5));
        assert_eq!(settings.ndots, 0);
    }

    #[test]
    fn a_name_server_keeps_its_zone() {
        let settings = Settings::parse("nameserver fe80::53%lo\nnameserver fe80::54%7\n", "");
        assert_eq!(
            settings.servers,
            ["[fe80::53%1]:53".parse().unwrap(), "[fe80::54%7]:53".parse().unwrap()]
        );
    }
}
