//! Pushes images and charts to an OCI registry, with skopeo and Helm. Both use the credentials of `docker login`.

use std::net::SocketAddr;
use std::path::Path;

use crate::shell::{Cmd, Failure, Result};

/// How registries report a missing tag. Some deny access to a repository that does not exist yet. If access is really
/// denied, the push fails too.
const ABSENT: [&str; 4] = ["manifest unknown", "name unknown", "not found", "denied"];

/// `HOST/PATH`, below which the image and the chart are stored.
pub(super) struct Registry(String);

impl Registry {
    /// Without a host, the tools would choose a public registry.
    pub(super) fn parse(text: &str) -> Result<Registry> {
        let is_part = |part: &str| {
            part.starts_with(|c: char| c.is_ascii_alphanumeric())
                && part.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '.' | '_' | '-'))
        };
        let is_valid = text.split_once('/').is_some_and(|(host, path)| {
            host.contains(['.', ':']) && host.splitn(2, ':').chain(path.split('/')).all(is_part)
        });
        if !is_valid {
            return Err(Failure::new(format!(
                "the registry is {text:?}, but must be HOST/PATH in lowercase, such as registry.example.com/mainstay"
            )));
        }
        Ok(Registry(text.to_owned()))
    }

    pub(super) fn image_repository(&self) -> String {
        format!("{}/etcd", self.0)
    }

    pub(super) fn charts(&self) -> String {
        format!("oci://{}/charts", self.0)
    }

    fn needs_tls(&self) -> bool {
        let host = self.0.split('/').next().unwrap_or_default();
        !host.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback())
    }

    fn reference(&self, tag: &str) -> String {
        format!("docker://{}:{tag}", self.image_repository())
    }

    /// Fails if the tag names another image. Nodes that have cached that one would never pull its replacement.
    pub(super) fn check_unchanged(&self, archive: &Path, tag: &str) -> Result<()> {
        let inspect = || Cmd::new("skopeo").args(["inspect", "--raw"]);
        let ours = inspect().args([format!("oci-archive:{}", archive.display())]).output()?;
        let published = inspect().args([format!("--tls-verify={}", self.needs_tls()), self.reference(tag)]);
        match published.whole_output()? {
            (true, manifest) if manifest.ends_with(ours.trim_end()) => Ok(()),
            (true, _) => Err(Failure::new(format!(
                "{tag} is already published with another image: release a new version"
            ))),
            // skopeo 1.9 has one exit code for all errors.
            (false, error) if ABSENT.iter().any(|text| error.contains(text)) => Ok(()),
            (false, error) => Err(Failure::new(format!("cannot check whether {tag} is published: {error}"))),
        }
    }

    pub(super) fn push_image(&self, archive: &Path, tag: &str) -> Result<()> {
        Cmd::new("skopeo")
            .args(["copy", "--all", "--preserve-digests", &format!("--dest-tls-verify={}", self.needs_tls())])
            .args([format!("oci-archive:{}", archive.display()), self.reference(tag)])
            .run()
    }

    pub(super) fn push_chart(&self, chart: &Path) -> Result<()> {
        let plaintext = format!("--plain-http={}", !self.needs_tls());
        Cmd::new("helm").args(["push", &plaintext]).args([chart]).args([self.charts()]).run()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registry_has_a_host_and_needs_tls_unless_it_is_on_loopback() {
        for invalid in [
            "",
            "team/etcd",
            "a.test",
            "a.test/",
            "a.test/Team",
            "https://a.test/b",
            "a.test/b:1",
            "a.test/\"b",
        ] {
            assert!(Registry::parse(invalid).is_err(), "{invalid}");
        }
        for (text, needs_tls) in
            [("127.0.0.1:5000/a", false), ("127.0.0.1.test/a/b", true), ("192.0.2.1:5000/a", true)]
        {
            assert_eq!(Registry::parse(text).unwrap().needs_tls(), needs_tls, "{text}");
        }
    }
}
