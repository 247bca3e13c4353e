//! Makes the files of a case with openssl. Keys are made once and kept for later runs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, OnceLock};

use harness::{PATIENCE, output};

use super::matrix::{Case, Role};
use super::shake::{Side, Sides};

const USUAL_KEY: &str = "EC ec_paramgen_curve:P-256";

/// Makes certificates and keys for cases.
pub(crate) struct Maker {
    scratch: PathBuf,
    kept: PathBuf,
    keys: Mutex<BTreeMap<String, Arc<OnceLock<PathBuf>>>>,
}

/// The files of one case.
pub(crate) struct Files {
    own: Side,
    good: Side,
    host: &'static str,
}

impl Files {
    /// Which certificate and which trusted authority each side uses.
    pub(crate) fn sides(&self, role: Role) -> Sides {
        let with = |side: &Side, trusted: &Side| Side { trusted: trusted.trusted.clone(), ..side.clone() };
        let (server, client, host) = match role {
            Role::Server => (self.own.clone(), with(&self.good, &self.own), self.host),
            Role::Peer => (self.own.clone(), self.own.clone(), self.host),
            Role::Etcdctl => (with(&self.good, &self.own), with(&self.own, &self.good), "good.lan"),
        };
        Sides { demands: role != Role::Server, server, client, host }
    }
}

fn openssl(arguments: &[&str]) -> String {
    // Otherwise most of the time goes into parsing the system's CA certificates, which no command here uses.
    let output = output(Command::new("openssl").args(arguments).env("SSL_CERT_FILE", "/dev/null"), PATIENCE);
    let told = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "openssl {}: {told}", arguments.join(" "));
    String::from_utf8(output.stdout).expect("openssl writes text")
}

fn text(path: &Path) -> String {
    std::fs::read_to_string(path).expect("the file was just made")
}

/// The same PEM file with another label.
fn labelled(key: &str, label: &str) -> String {
    let change = |line: &str| match line.split_once(' ') {
        Some((dashes, rest)) if dashes.starts_with("-----") && rest.ends_with("PRIVATE KEY-----") => {
            format!("{dashes} {label}PRIVATE KEY-----\n")
        }
        _ => format!("{line}\n"),
    };
    key.lines().map(change).collect()
}

impl Maker {
    pub(crate) fn new(scratch: &Path, kept: &Path) -> Maker {
        std::fs::create_dir_all(kept).expect("the folder for keys can be made");
        let maker = Maker { scratch: scratch.into(), kept: kept.into(), keys: Mutex::default() };
        for (name, subject) in [("root", "root"), ("else", "else")] {
            let out = maker.path(name);
            let key = maker.key(USUAL_KEY, name);
            openssl(&[
                "req",
                "-x509",
                "-key",
                &key,
                "-subj",
                &format!("/CN={subject}"),
                "-days",
                "9",
                "-out",
                &out,
            ]);
        }
        let (key, out) = (maker.key(USUAL_KEY, "good"), maker.path("good"));
        let names = "subjectAltName=DNS:good.lan";
        openssl(&[
            "req", "-x509", "-key", &key, "-subj", "/CN=good", "-addext", names, "-days", "9", "-out", &out,
        ]);
        maker
    }

    fn path(&self, name: &str) -> String {
        self.scratch.join(name).display().to_string()
    }

    fn write(&self, name: &str, text: &str) -> String {
        std::fs::write(self.scratch.join(name), text).expect("scratch is writable");
        self.path(name)
    }

    /// A key of this kind. Each owner gets a different one.
    fn key(&self, kind: &str, owner: &str) -> String {
        let name: String = format!("{kind} {owner}").replace([' ', ':'], "-");
        let once = self.keys.lock().unwrap().entry(name.clone()).or_default().clone();
        let path = once.get_or_init(|| {
            let path = self.kept.join(&name);
            if !path.exists() {
                let mut words = kind.split(' ');
                let mut arguments =
                    vec!["genpkey", "-quiet", "-algorithm", words.next().expect("an algorithm")];
                words.for_each(|option| arguments.extend(["-pkeyopt", option]));
                let unfinished = self.kept.join(format!("{name}.{}", std::process::id()));
                std::fs::write(&unfinished, openssl(&arguments)).expect("the folder for keys is writable");
                std::fs::rename(&unfinished, &path).expect("the folder for keys is writable");
            }
            path
        });
        path.display().to_string()
    }

    /// Makes a certificate for a key, signed by another.
    fn sign(
        &self,
        out: &str,
        subject: &str,
        key: &str,
        issuer: (&str, &str),
        how: &[&str],
        extensions: Option<&str>,
    ) {
        let public = self.write(&format!("{out}.public"), &openssl(&["pkey", "-in", key, "-pubout"]));
        let (subject, out) = (format!("/CN={subject}"), self.path(out));
        let mut arguments = vec!["x509", "-new", "-subj", &subject, "-force_pubkey", &public, "-out", &out];
        arguments.extend(["-CA", issuer.0, "-CAkey", issuer.1, "-set_serial", "7"]);
        arguments.extend(how);
        let file = extensions.map(|extensions| self.write(&format!("{public}.extensions"), extensions));
        if let Some(file) = &file {
            arguments.extend(["-extfile", file]);
        }
        openssl(&arguments);
    }

    /// The authority of a case: its certificate, its key, and its extensions' file.
    fn authority(&self, at: usize, case: &Case) -> (String, String) {
        let (name, key) = (format!("{at}.authority"), self.key(case.authority_key(), "authority"));
        let asked = case.authority_extensions();
        let mut extensions = String::new();
        for (kind, usual) in
            [("basicConstraints=", "critical,CA:TRUE"), ("keyUsage=", "critical,keyCertSign")]
        {
            if !asked.contains(kind) {
                extensions += &format!("{kind}{usual}\n");
            }
        }
        extensions += &format!("{asked}\n");
        let extensions = (asked != "version 1").then_some(extensions.as_str());
        let root = (self.path("root"), self.key(USUAL_KEY, "root"));
        self.sign(&name, "authority", &key, (&root.0, &root.1), &["-days", "8"], extensions);
        (self.path(&name), key)
    }

    fn leaf(&self, at: usize, case: &Case, authority: (&str, &str), key: &str) -> String {
        let (digest, is_pss) = match case.digest().strip_prefix("pss ") {
            Some(digest) => (digest, case.authority_key().starts_with("RSA")),
            None => (case.digest(), false),
        };
        let digest = format!("-{digest}");
        let mut how = vec!["-days", "7"];
        if !case.authority_key().starts_with("ED") {
            how.push(&digest);
        }
        if is_pss {
            how.extend(["-sigopt", "rsa_padding_mode:pss", "-sigopt", "rsa_pss_saltlen:-1"]);
        }
        let names = match case.names().0 {
            "" => String::new(),
            names => format!("subjectAltName={names}\n"),
        };
        let extensions = format!("subjectKeyIdentifier=hash\n{names}{}\n", case.extensions());
        let extensions = match case.extensions() {
            "version 1" => None,
            own if own.starts_with("subjectKeyIdentifier") => Some(format!("{names}{own}\n")),
            _ => Some(extensions),
        };
        let name = format!("{at}.leaf");
        self.sign(&name, "leaf.lan", key, authority, &how, extensions.as_deref());
        self.path(&name)
    }

    /// The key in the form that is asked for.
    fn key_file(&self, at: usize, case: &Case, key: &str, certificate: &str) -> String {
        let (form, label) = case.form();
        let is_curve = case.key().starts_with("EC");
        // Ed25519 keys have only one form.
        let traditional = || match case.key().starts_with("ED") {
            true => text(Path::new(key)),
            false => openssl(&["pkey", "-in", key, "-traditional"]),
        };
        let made = match form {
            "traditional" => traditional(),
            "no public half" if is_curve => {
                let short = self.write(&format!("{at}.short"), &openssl(&["ec", "-in", key, "-no_public"]));
                if label.is_empty() {
                    openssl(&["pkcs8", "-topk8", "-nocrypt", "-in", &short])
                } else {
                    text(Path::new(&short))
                }
            }
            "parameters first" => {
                format!(
                    "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n{}",
                    traditional()
                )
            }
            "text around" => {
                let certificate = text(Path::new(certificate));
                format!(
                    "Bag Attributes\n  friendlyName: x\n{certificate}\nKey Attributes: none\n{}\n",
                    text(Path::new(key))
                )
                .replace('\n', "\r\n")
            }
            "encrypted pkcs8" => openssl(&["pkcs8", "-topk8", "-in", key, "-passout", "pass:x"]),
            "encrypted traditional" => {
                openssl(&["pkey", "-in", key, "-traditional", "-aes128", "-passout", "pass:x"])
            }
            "nothing" => return self.write(&format!("{at}.key"), "nothing\n"),
            "certificate" => return certificate.into(),
            "of another" => return self.key(case.key(), "another"),
            _ => text(Path::new(key)),
        };
        let made = if form == "text around" { made } else { labelled(&made, label) };
        self.write(&format!("{at}.key"), &made)
    }

    /// What the other side trusts.
    fn trusted(&self, at: usize, case: &Case, authority: &str, leaf: &str) -> String {
        let root_key = self.key(USUAL_KEY, "root");
        let own = |name: &str, subject: &str, days: &str, key: &str| {
            let (out, subject) = (self.path(&format!("{at}.{name}")), format!("/CN={subject}"));
            openssl(&["x509", "-new", "-subj", &subject, "-key", key, "-days", days, "-out", &out]);
            out
        };
        match case.trust() {
            "the authority" => authority.into(),
            "the certificate itself" => leaf.into(),
            "another" => self.path("else"),
            "another of the same name" => own("twin", "authority", "9", &root_key),
            "nobody" => self.write(&format!("{at}.nobody"), ""),
            "a file that holds a key" => root_key,
            "an authority whose time is over" => own("over", "root", "-1", &root_key),
            _ => self.path("root"),
        }
    }

    pub(crate) fn make(&self, at: usize, case: &Case) -> Files {
        let authority = self.authority(at, case);
        let key = self.key(case.key(), "leaf");
        let leaf = self.leaf(at, case, (&authority.0, &authority.1), &key);
        let is_alone = matches!(
            case.trust(),
            "the authority"
                | "the certificate itself"
                | "another of the same name"
                | "an authority whose certificate is missing"
        );
        let chain = match is_alone {
            true => leaf.clone(),
            false => {
                self.write(&format!("{at}.chain"), &(text(Path::new(&leaf)) + &text(Path::new(&authority.0))))
            }
        };
        let own = Side {
            certificate: chain,
            key: self.key_file(at, case, &key, &leaf),
            trusted: self.trusted(at, case, &authority.0, &leaf),
        };
        let good = self.path("good");
        let good = Side { certificate: good.clone(), key: self.key(USUAL_KEY, "good"), trusted: good };
        Files { own, good, host: case.names().1 }
    }
}
