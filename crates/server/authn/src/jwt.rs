//! JSON web tokens: the member that issues one signs it, and every member that has the key can verify it.
//!
//! A token carries the auth revision at which its user logged in. Any later change of users or roles makes it
//! outdated, and the client has to log in again.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use api::Status;
use api::error::ErrorCode;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use etcdserver::effect::Identity;
use pki::signing::{Key, Method};
use serde_json::{Map, Value, json};
use telemetry::logging::Logger;

use super::INVALID_OPTIONS;

/// Lifetime of a token if the option `ttl` is not given.
const TTL_DEFAULT: Duration = Duration::from_secs(300);
const OPTIONS: &[&str] = &["sign-method", "pub-key", "priv-key", "ttl"];

/// Signs and verifies JSON web tokens.
pub(super) struct Jwt {
    method: Method,
    key: Key,
    ttl: Duration,
}

impl Jwt {
    /// Takes the options that follow `jwt,` in `--auth-token`. The error is etcd's text.
    pub(super) fn new(options: &[(&str, &str)], logger: &Logger) -> Result<Jwt, String> {
        let option =
            |name: &str| options.iter().find(|(known, _)| *known == name).map_or("", |(_, value)| *value);
        let problem = |error: String| {
            logger.error("problem loading JWT options", &[("error", error.into())]);
            INVALID_OPTIONS.to_string()
        };
        let ttl = match option("ttl") {
            "" => TTL_DEFAULT,
            given => {
                let nanos = gotext::quantity::parse_duration(given).map_err(problem)?;
                // With a negative lifetime every token has expired by the time it is issued, as in etcd.
                Duration::from_nanos(u64::try_from(nanos).unwrap_or(0))
            }
        };
        let file = |name: &str| match option(name) {
            "" => Ok(None),
            path => pki::files::read(path).map(Some).map_err(problem),
        };
        let (public, private) = (file("pub-key")?, file("priv-key")?);
        let method = match option("sign-method") {
            "none" => return Err("unsupported signing method: *jwt.signingMethodNone".into()),
            name => {
                Method::of_name(name).ok_or_else(|| problem("auth: invalid auth signature method".into()))?
            }
        };
        let mut unknown: Vec<String> = options
            .iter()
            .filter(|(name, _)| !OPTIONS.contains(name))
            .map(|(name, _)| (*name).to_string())
            .collect();
        if !unknown.is_empty() {
            unknown.sort();
            logger.warn("unknown JWT options", &[("keys", unknown.into())]);
        }
        Ok(Jwt { method, key: method.key(private.as_deref(), public.as_deref())?, ttl })
    }

    /// Issues a token.
    pub(super) fn token(&self, user: &str, auth_revision: u64) -> Result<String, Status> {
        if self.key.only_verifies() {
            return Err(ErrorCode::VerifyOnly.into());
        }
        let over = unix_seconds() + self.ttl.as_secs_f64();
        let claims = json!({ "exp": over.floor() as u64, "revision": auth_revision, "username": user });
        let head = json!({ "alg": self.method.name(), "typ": "JWT" });
        let part = |json: &Value| URL_SAFE_NO_PAD.encode(json.to_string());
        let signed = format!("{}.{}", part(&head), part(&claims));
        let signature = self.key.sign(signed.as_bytes()).map_err(Status::unknown)?;
        Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }

    /// The user that a token belongs to. If the token is not valid, a log line says why.
    pub(super) fn identity(&self, token: &str, logger: &Logger) -> Option<Identity> {
        let claims = match self.claims(token) {
            Ok(claims) => claims,
            Err(why) => {
                logger.warn("failed to parse a JWT token", &[("error", why.into())]);
                return None;
            }
        };
        let Some(username) = claims.get("username").and_then(Value::as_str) else {
            logger.warn("failed to obtain user claims from jwt token", &[]);
            return None;
        };
        let Some(revision) = claims.get("revision").and_then(Value::as_f64) else {
            logger.warn("failed to obtain revision claims from jwt token", &[]);
            return None;
        };
        Some(Identity { username: username.into(), auth_revision: revision as u64 })
    }

    /// The user of a valid token.
    pub(super) fn user(&self, token: &str) -> Option<String> {
        Some(self.claims(token).ok()?.get("username")?.as_str()?.to_owned())
    }

    /// The claims of a token, if its signature is right and it is valid now.
    fn claims(&self, token: &str) -> Result<Map<String, Value>, &'static str> {
        let parts: Vec<&str> = token.splitn(4, '.').collect();
        let [head, claims, signature] = parts[..] else {
            return Err("token is malformed: token contains an invalid number of segments");
        };
        let json = |part: &str| -> Option<Map<String, Value>> {
            serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
        };
        let said = json(head).ok_or("token is malformed: could not JSON decode header")?;
        let read = json(claims).ok_or("token is malformed: could not JSON decode claim")?;
        // The token must not choose the method: using the same key with another one is how such tokens are
        // forged.
        if said.get("alg").and_then(Value::as_str) != Some(self.method.name()) {
            return Err("token is unverifiable: error while executing keyfunc: invalid signing method");
        }
        let signature = URL_SAFE_NO_PAD.decode(signature);
        let signature = signature.map_err(|_| "token is malformed: could not base64 decode signature")?;
        if !self.key.verifies(&token.as_bytes()[..head.len() + 1 + claims.len()], &signature) {
            return Err("token signature is invalid");
        }
        let time = |name: &str| match read.get(name) {
            None => Ok(None),
            // Zero counts as not given, as in etcd.
            Some(value) => value.as_f64().map(|time| Some(time).filter(|time| *time != 0.0)).ok_or(()),
        };
        let (Ok(over), Ok(from)) = (time("exp"), time("nbf")) else {
            return Err("token has invalid claims: invalid type for claim");
        };
        let now = unix_seconds();
        if over.is_some_and(|over| now >= over) {
            return Err("token has invalid claims: token is expired");
        }
        if from.is_some_and(|from| now < from) {
            return Err("token has invalid claims: token is not valid yet");
        }
        Ok(read)
    }
}

fn unix_seconds() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0.0, |since| since.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn jwt(method: &str, ttl: Duration) -> Jwt {
        let method = Method::of_name(method).unwrap();
        Jwt { method, key: method.key(Some(b"secret"), None).unwrap(), ttl }
    }

    /// A token with these parts and a good signature.
    fn signed(by: &Jwt, head: &str, claims: &str) -> String {
        let signed = format!("{}.{}", URL_SAFE_NO_PAD.encode(head), URL_SAFE_NO_PAD.encode(claims));
        let signature = by.key.sign(signed.as_bytes()).unwrap();
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
    }

    #[test]
    fn a_token_says_who_and_at_which_revision() {
        let jwt = jwt("HS256", TTL_DEFAULT);
        let token = jwt.token("u", 12).unwrap();
        let claims = jwt.claims(&token).unwrap();
        assert_eq!((claims["username"].as_str(), claims["revision"].as_u64()), (Some("u"), Some(12)));
        assert!(token.starts_with(&URL_SAFE_NO_PAD.encode(r#"{"alg":"HS256","typ":"JWT"}"#)));
    }

    #[test]
    fn a_malformed_lifetime_is_named_in_gos_words() {
        let lines = Logger::lines_of(|logger| {
            assert_eq!(Jwt::new(&[("ttl", "10")], logger).err().as_deref(), Some(INVALID_OPTIONS));
        });
        assert_eq!(lines[0]["error"], "time: missing unit in duration \"10\"");
    }

    #[test]
    fn only_a_good_signature_of_the_right_method_counts() {
        let (own, other) = (jwt("HS256", TTL_DEFAULT), jwt("HS512", TTL_DEFAULT));
        let claims = r#"{"exp":99999999999,"revision":1,"username":"root"}"#;
        let head = r#"{"alg":"HS256"}"#;
        assert!(own.claims(&signed(&own, head, claims)).is_ok());
        assert!(own.claims(&signed(&other, head, claims)).is_err());
        assert!(own.claims(&signed(&own, r#"{"alg":"HS512"}"#, claims)).is_err());
        assert!(own.claims(&signed(&own, r#"{"alg":"none"}"#, claims)).is_err());
        let unsigned = signed(&own, r#"{"alg":"none"}"#, claims);
        assert!(own.claims(&unsigned[..=unsigned.rfind('.').unwrap()]).is_err());
        let good = signed(&own, head, claims);
        for bad in ["", ".", "..", "a.b.c", "a.1", &good[1..], &good[..good.len() - 2], &format!("{good}.x")]
        {
            assert!(own.claims(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn expired_and_premature_tokens_are_refused() {
        let jwt = jwt("HS384", Duration::ZERO);
        assert!(jwt.claims(&jwt.token("u", 1).unwrap()).unwrap_err().ends_with("expired"));
        let says = |claims: &str| jwt.claims(&signed(&jwt, r#"{"alg":"HS384"}"#, claims)).map(drop);
        assert!(says(r#"{"nbf":99999999999}"#).unwrap_err().ends_with("not valid yet"));
        assert!(says(r#"{"exp":"soon"}"#).unwrap_err().ends_with("invalid type for claim"));
        assert!(says(r#"{"exp":99999999999.5,"nbf":1}"#).is_ok());
    }
}
