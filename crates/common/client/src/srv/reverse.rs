//! Finds the names of an address, all of them: the system's own function returns only one.
//!
//! They come from `/etc/hosts`, or else from PTR records. `/etc/nsswitch.conf` says in which order, and
//! whether both are asked; it is read as Go's resolver reads it.

use std::net::IpAddr;

use super::files::{self, Source};
use super::message::{Fault, Ptr};
use super::settings::Settings;
use super::{LookupError, ask, is_host};

/// Returns the names of an address, without a dot at their ends. Blocks its thread.
///
/// # Errors
/// It has none, or no server answers. The text is Go's.
pub fn names_of(address: IpAddr) -> Result<Vec<String>, LookupError> {
    lookup(&files::system_sources(), &files::system_hosts(), &Settings::of_system(), address)
}

fn lookup(
    sources: &[Source],
    hosts: &str,
    settings: &Settings,
    address: IpAddr,
) -> Result<Vec<String>, LookupError> {
    let mut failure = LookupError::not_found(&address.to_string());
    for source in sources {
        let names = match source {
            Source::Hosts => in_hosts(hosts, address),
            Source::Dns => match ask::ask::<Ptr>(settings, &reversed(address)) {
                Ok(records) => records.into_iter().map(|Ptr(name)| name).collect(),
                Err(refusal) => {
                    let is_torn = refusal.fault == Some(Fault::Torn);
                    failure =
                        refusal.to_error(&if is_torn { address.to_string() } else { reversed(address) });
                    if failure.is_failure() {
                        return Err(failure);
                    }
                    continue;
                }
            },
        };
        if !names.is_empty() {
            let good = names.iter().filter(|name| is_host(name));
            let good: Vec<String> = good.map(|name| name.trim_end_matches('.').to_owned()).collect();
            if good.is_empty() {
                let why = "DNS response contained records which contain invalid names";
                return Err(LookupError::NotFound(format!("lookup {address}: {why}")));
            }
            return Ok(good);
        }
    }
    Err(failure)
}

/// The names on all lines of an address.
fn in_hosts(hosts: &str, address: IpAddr) -> Vec<String> {
    let ours = files::entries(hosts).filter(|(listed, _)| listed.ip() == address);
    ours.flat_map(|(_, names)| names).map(str::to_owned).collect()
}

/// The name below which the PTR records of an address are.
fn reversed(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => {
            let [a, b, c, d] = address.octets();
            format!("{d}.{c}.{b}.{a}.in-addr.arpa.")
        }
        IpAddr::V6(address) => {
            let digits = address.octets().into_iter().rev().flat_map(|byte| [byte & 15, byte >> 4]);
            digits.map(|digit| format!("{digit:x}.")).collect::<String>() + "ip6.arpa."
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::time::Duration;

    use super::*;

    const BOTH: [Source; 2] = [Source::Hosts, Source::Dns];

    /// Settings with a server of its own, which answers one query with these names.
    fn server(names: &'static [&str]) -> Settings {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let servers = vec![socket.local_addr().unwrap()];
        std::thread::spawn(move || {
            let mut bytes = [0; 600];
            let (count, from) = socket.recv_from(&mut bytes).unwrap();
            let mut out = bytes[..count - 11].to_vec();
            out[2..12].copy_from_slice(&[0x84, if names.is_empty() { 3 } else { 0 }, 0, 1, 0, 0, 0, 0, 0, 0]);
            out[7] = names.len() as u8;
            for name in names {
                let mut data = Vec::new();
                for label in name.split('.').chain([""]) {
                    data.push(label.len() as u8);
                    data.extend(label.as_bytes());
                }
                out.extend([0xc0, 12, 0, 12, 0, 1, 0, 0, 0, 60, 0, data.len() as u8]);
                out.extend(data);
            }
            socket.send_to(&out, from).unwrap();
        });
        Settings { servers, timeout: Duration::from_secs(5), attempts: 1, ..Settings::parse("", "") }
    }

    #[test]
    fn all_names_of_a_file_are_found() {
        let hosts =
            "127.0.0.1 localhost\n10.0.0.1 a.x.test a # b\n\n10.0.0.2 c\n 10.0.0.1\td.y.test.\n::1 e\n";
        let nobody = Settings { servers: Vec::new(), ..Settings::parse("", "") };
        let names = |address: &str| lookup(&BOTH[..1], hosts, &nobody, address.parse().unwrap());
        assert_eq!(names("10.0.0.1").unwrap(), ["a.x.test", "a", "d.y.test"]);
        assert_eq!(names("::1").unwrap(), ["e"]);
        assert_eq!(names("10.0.0.3").unwrap_err().to_string(), "lookup 10.0.0.3: no such host");
    }

    #[test]
    fn all_ptr_records_are_found() {
        let address = "10.0.0.1".parse().unwrap();
        let found = lookup(&BOTH, "10.0.0.2 b\n", &server(&["one.test", "b c", "two.test"]), address);
        assert_eq!(found.unwrap(), ["one.test", "two.test"]);
        let settings = server(&[]);
        let why = format!("lookup 1.0.0.10.in-addr.arpa. on {}: no such host", settings.servers[0]);
        assert_eq!(lookup(&BOTH, "", &settings, address).unwrap_err().to_string(), why);
        let from_file = lookup(&[Source::Dns, Source::Hosts], "10.0.0.1 late\n", &server(&[]), address);
        assert_eq!(from_file.unwrap(), ["late"]);
    }

    #[test]
    fn addresses_are_reversed() {
        assert_eq!(reversed("10.2.3.4".parse().unwrap()), "4.3.2.10.in-addr.arpa.");
        let zeros = "0.".repeat(23);
        assert_eq!(reversed("2001:db8::1".parse().unwrap()), format!("1.{zeros}8.b.d.0.1.0.0.2.ip6.arpa."));
    }
}
