//! Recognizes values that are masked until the user reveals them.

use api::mvccpb::KeyValue;

use super::contains;

/// A part of a key that ends with one of these words, or with its plural, marks a secret.
const WORDS: [&str; 5] = ["secret", "password", "passwd", "token", "credential"];

pub(crate) fn is_secret(kv: &KeyValue) -> bool {
    let parts = || kv.key.split(|byte| *byte == b'/');
    // This covers every encoding of Kubernetes Secrets, under any `--etcd-prefix`.
    if parts().any(|part| part == b"secrets") || contains(&kv.value, "PRIVATE KEY-----") {
        return true;
    }
    // The kind decides for other objects, because names like `external-secrets` are common.
    match kind(&kv.value) {
        Some(kind) => kind == "Secret",
        None => parts().any(is_secret_name),
    }
}

fn kind(value: &[u8]) -> Option<String> {
    if let Some(name) = kubernetes::name(value) {
        return name.split(' ').nth(1).map(str::to_owned);
    }
    json_kind(value).or_else(|| has_yaml_secret(value).then(|| "Secret".to_owned()))
}

fn json_kind(value: &[u8]) -> Option<String> {
    if !contains(value, "\"apiVersion\"") {
        return None;
    }
    Some(serde_json::from_slice::<serde_json::Value>(value).ok()?.get("kind")?.as_str()?.to_owned())
}

/// Any document of a manifest counts, and so does any item of a list.
fn has_yaml_secret(value: &[u8]) -> bool {
    let is_secret_kind = |line: &str| {
        let kind = line.trim_start_matches(['\u{feff}', ' ', '-']).strip_prefix("kind:");
        kind.and_then(|kind| kind.split_whitespace().next()).map(|kind| kind.trim_matches(['"', '\'']))
            == Some("Secret")
    };
    value.utf8_chunks().any(|chunk| chunk.valid().lines().any(is_secret_kind))
}

fn is_secret_name(part: &[u8]) -> bool {
    let part = part.to_ascii_lowercase();
    WORDS.iter().any(|word| part.strip_suffix(b"s").unwrap_or(&part).ends_with(word.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_recognized_by_key_and_by_value() {
        let protobuf: &[u8] = include_bytes!("../../../kubernetes/testdata/core.v1.Secret.pb");
        let deployment: &[u8] = include_bytes!("../../../kubernetes/testdata/apps.v1.Deployment.pb");
        for (key, value, expected) in [
            ("/kubernetes.io/secrets/default/a", &b"k8s:enc:aescbc:v1:"[..], true),
            ("/copy", protobuf, true),
            ("/copy", br#"{"apiVersion": "v1", "kind": "Secret"}"#, true),
            ("/copy", b"kind: Service\r\n---\r\nkind: 'Secret' # db\r\n", true),
            ("/copy", b"apiVersion: v1\nkind: SecretStore\n", false),
            ("/copy", b"kind: Secret\nlast-applied: '{\"apiVersion\": \"v1\"}'\n", true),
            ("/app/DB_PASSWORD", b"x", true),
            ("/app/tls", b"-----BEGIN EC PRIVATE KEY-----", true),
            ("/registry/deployments/external-secrets/web", deployment, false),
            ("/app/tokenizer", b"x", false),
        ] {
            let kv = KeyValue { key: key.into(), value: value.to_vec().into(), ..KeyValue::default() };
            assert_eq!(is_secret(&kv), expected, "{key}");
        }
    }
}
