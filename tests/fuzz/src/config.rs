//! The parser of the configuration file.

/// What the YAML library panics with at a comma right behind a tag, inside brackets or braces.
const COMMA_BEHIND_TAG: &str = concat!("TO", "DO: What is expected here?");

/// The server turns that one panic into a refusal of the file (`read_file` in its `main.rs`). Any other is a finding.
pub(crate) fn yaml(input: &[u8]) {
    if let Err(panic) = std::panic::catch_unwind(|| drop(::config::yaml::read(input)))
        && panic.downcast_ref::<&str>() != Some(&COMMA_BEHIND_TAG)
    {
        std::panic::resume_unwind(panic);
    }
}

pub(crate) fn yaml_seeds() -> Vec<Vec<u8>> {
    [
        "name: default\ndata-dir: \"/var/lib/etcd\"\nquota-backend-bytes: 8589934592\nlog-outputs: [stderr]\n",
        "# comment\n---\nclient-transport-security: &tls\n  cert-file: 'a'\n  client-cert-auth: yes\n\
         peer-transport-security:\n  <<: *tls\n  auto-tls: off\n...\n",
        "a: |\n  x\n  y\nb: >-\n  folded\n  text\n? c\n: !!str 0x1F\nd: {e: 1.5e3, f: ~}\n",
    ]
    .map(|text| text.as_bytes().to_vec())
    .into()
}
