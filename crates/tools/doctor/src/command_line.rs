//! Builds the `etcdctl` commands in remedies: they reach the cluster as `doctor` did, and contain no secret.

use std::collections::{BTreeMap, BTreeSet};

use cli::text::variable;
use client::{Config, Credentials};
use gotext::for_shell;

/// Flags that are repeated as they were given.
const REPEATED: [&str; 9] = [
    "cacert",
    "cert",
    "dial-timeout",
    "discovery-srv",
    "discovery-srv-name",
    "insecure-discovery",
    "insecure-skip-tls-verify",
    "insecure-transport",
    "key",
];

/// How the user passed `etcdctl`'s global flags. The commands in remedies pass them in the same way.
#[derive(Clone, Default)]
pub struct GlobalFlags {
    /// The flags on the command line, with their values. Remedies repeat only those that hold no secret.
    pub given: BTreeMap<&'static str, String>,
    /// The flags whose environment variables are set.
    pub from_environment: BTreeSet<&'static str>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct CommandLine {
    flags: BTreeMap<&'static str, String>,
    /// Flags whose variables are set. They are still set for the next command, which rejects such a flag.
    from_environment: BTreeSet<&'static str>,
    /// Flags whose variables must not take effect.
    unset: BTreeSet<&'static str>,
    endpoints: Vec<String>,
    http_endpoints: Vec<String>,
    user: Option<String>,
    /// Whether a token was given as a flag, and so is missing from the commands.
    pub(crate) omits_token: bool,
}

impl CommandLine {
    pub(crate) fn new(GlobalFlags { given, from_environment }: &GlobalFlags, config: &Config) -> CommandLine {
        let mut line = CommandLine {
            endpoints: config.endpoints.clone(),
            from_environment: from_environment.clone(),
            ..CommandLine::default()
        };
        line.flags.extend(REPEATED.into_iter().filter_map(|name| Some((name, given.get(name)?.clone()))));
        if given.contains_key("endpoints") {
            line.flags.insert("endpoints", line.endpoints.join(","));
        }
        if let Some(Credentials::Password { name, .. }) = &config.credentials {
            line.user = Some(name.clone());
            if given.contains_key("user") {
                line.flags.insert("user", name.clone());
            }
        }
        line.omits_token = given.contains_key("auth-jwt-token");
        line
    }

    pub(crate) fn with_http_endpoints(self, urls: &[String]) -> CommandLine {
        CommandLine { http_endpoints: urls.to_vec(), ..self }
    }

    /// The command that runs `doctor`.
    pub(crate) fn doctor(&self) -> String {
        match self.http_endpoints.join(",").as_str() {
            "" => self.command("doctor"),
            urls => self.command(&format!("doctor --http-endpoints={}", for_shell(urls))),
        }
    }

    pub(crate) fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    pub(crate) fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    pub(crate) fn with(&self, flag: &'static str, value: &str) -> CommandLine {
        let mut line = self.clone();
        line.flags.insert(flag, value.to_owned());
        line
    }

    fn without(mut self, flags: [&'static str; 2]) -> CommandLine {
        for flag in flags {
            self.flags.remove(flag);
            self.unset.extend(self.from_environment.get(flag));
        }
        self
    }

    /// The same for other endpoints.
    pub(crate) fn at(&self, endpoints: &[String]) -> CommandLine {
        if endpoints == self.endpoints {
            return self.clone();
        }
        // SRV records take precedence over `--endpoints`.
        let line =
            self.with("endpoints", &endpoints.join(",")).without(["discovery-srv", "discovery-srv-name"]);
        CommandLine { endpoints: endpoints.to_vec(), ..line }
    }

    /// The same for a user whose password is prompted for.
    pub(crate) fn as_user(&self, name: &str) -> CommandLine {
        self.with("user", name).without(["password", "auth-jwt-token"])
    }

    /// The complete shell command. `arguments` must already be quoted.
    pub(crate) fn command(&self, arguments: &str) -> String {
        let mut words: Vec<String> = self.unset.iter().map(|flag| format!("-u {}", variable(flag))).collect();
        if !words.is_empty() {
            words.insert(0, "env".to_owned());
        }
        let (variables, flags): (Vec<_>, Vec<_>) =
            self.flags.iter().partition(|(flag, _)| self.from_environment.contains(*flag));
        words
            .extend(variables.iter().map(|(flag, value)| format!("{}={}", variable(flag), for_shell(value))));
        words.push("etcdctl".to_owned());
        words.extend(flags.iter().map(|(flag, value)| format!("--{flag}={}", for_shell(value))));
        words.push(arguments.to_owned());
        words.join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_whose_variable_is_set_is_overridden_through_the_variable() {
        let from_environment = ["endpoints", "discovery-srv", "password"].into();
        let line = CommandLine { from_environment, ..CommandLine::default() }.with("cacert", "my ca.crt");
        assert_eq!(line.command("defrag"), "etcdctl --cacert='my ca.crt' defrag");
        assert_eq!(
            line.at(&["http://[::1]:2379".to_owned()]).as_user("root").command("defrag"),
            "env -u ETCDCTL_DISCOVERY_SRV -u ETCDCTL_PASSWORD ETCDCTL_ENDPOINTS='http://[::1]:2379' \
             etcdctl --cacert='my ca.crt' --user=root defrag"
        );
    }
}
