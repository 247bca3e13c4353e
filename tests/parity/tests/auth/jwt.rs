//! Signed tokens: their content, their lifetime, and that Go and ours accept each other's.

use std::sync::LazyLock;
use std::time::Duration;

use api::ErrorCode as E;
use api::etcdserverpb::{AuthUserListRequest, TxnRequest, WatchRequest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parity::semantics::answer::{Difference, holds};
use parity::semantics::request::{grant as lease, put, range, watch};
use parity::semantics::{Group, Target, same};

use super::{auth_revision, authenticate, login, nobody, role, users, with};

/// Both sides sign with this key.
const PRIVATE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../crates/core/pki/testdata/rsa.pem");
const PUBLIC: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../crates/core/pki/testdata/rsa.pub");

static SIGNS: LazyLock<String> =
    LazyLock::new(|| format!("--auth-token=jwt,priv-key={PRIVATE},pub-key={PUBLIC},sign-method=RS256"));

pub(super) fn groups() -> Vec<Group> {
    vec![signed(), over(), verified()]
}

/// A part of a token as JSON.
fn part(token: &str, at: usize) -> Result<serde_json::Value, Difference> {
    let part = token.split('.').nth(at).and_then(|part| URL_SAFE_NO_PAD.decode(part).ok());
    let json = part.and_then(|part| serde_json::from_slice(&part).ok());
    json.ok_or_else(|| Difference(format!("part {at} of {token} is no JSON")))
}

async fn stale(t: &Target) -> parity::semantics::Outcome {
    let (u1, root) = (login(t, "u1", "p1").await?, login(t, "root", "rpw").await?);
    u1.ok(range("foo")).await?;
    root.ok(role("another")).await?;
    u1.refused(range("foo"), E::AuthOldRevision).await?;
    u1.refused(put("foo", "1"), E::AuthOldRevision).await?;
    u1.refused(TxnRequest::default(), E::AuthOldRevision).await?;
    // WA-064
    let mut stream = t.open_with::<WatchRequest>(&[("token", u1.token.as_bytes())]);
    let reason = "rpc error: code = InvalidArgument desc = etcdserver: revision of auth store is old";
    stream.refuses(watch("foo", "", 0), reason).await?;
    root.refused(range("foo"), E::AuthOldRevision).await?;
    // Calls that need any valid user, or an administrator, still accept the old token.
    root.ok(AuthUserListRequest {}).await?;
    u1.ok(lease(0, 60)).await?;
    login(t, "u1", "p1").await?.ok(range("foo")).await.map(drop)
}

fn signed() -> Group {
    Group::fresh("signed tokens")
        .flags(&["--bcrypt-cost=4", &SIGNS])
        .setup(users)
        .case("AU-067", async |t| {
            let token = login(t, "u1", "p1").await?.token;
            let (head, claims) = (part(&token, 0)?, part(&token, 1)?);
            same("head", head.to_string(), r#"{"alg":"RS256","typ":"JWT"}"#.to_string())?;
            same("user", claims["username"].as_str(), Some("u1"))?;
            same("revision", claims["revision"].as_u64(), Some(auth_revision(&nobody(t)).await?))?;
            let left = claims["exp"].as_u64().unwrap_or(0).saturating_sub(unix_seconds());
            holds("about five minutes are left", (290..=300).contains(&left), left)
        })
        .cases(&["AU-068", "AU-069"], stale)
        .case("AU-070", async |t| {
            let u1 = login(t, "u1", "p1").await?;
            t.kill_and_start().await;
            u1.ok(range("foo")).await.map(drop)
        })
        .cases(&[], async |t| {
            let token = login(t, "u1", "p1").await?.token;
            let signature = token.rfind('.').unwrap_or(0);
            let unsigned = URL_SAFE_NO_PAD.encode(r#"{"alg":"none","typ":"JWT"}"#);
            let claims = token.split('.').nth(1).unwrap_or_default().to_string();
            let other = if &token[signature + 1..signature + 2] == "A" { "B" } else { "A" };
            let forged = [
                "junk".to_string(),
                "abc.1".to_string(),
                token[..=signature].to_string(),
                format!("{}{other}{}", &token[..=signature], &token[signature + 2..]),
                format!("{unsigned}.{claims}."),
                format!("{token}.x"),
            ];
            for token in forged {
                with(t, token).refused(range("foo"), E::InvalidAuthToken).await?;
            }
            Ok(())
        })
}

fn unix_seconds() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

fn over() -> Group {
    Group::timed("the time of signed tokens")
        .flags(&["--bcrypt-cost=4", &format!("{},ttl=5s", *SIGNS)])
        .setup(users)
        .case("AU-071", async |t| {
            let u1 = login(t, "u1", "p1").await?;
            u1.ok(range("foo")).await?;
            t.sleep(Duration::from_secs(6)).await;
            u1.refused(range("foo"), E::InvalidAuthToken).await
        })
}

/// Members that have only the public key verify tokens but do not issue any.
fn verified() -> Group {
    let only_verifies = format!("--auth-token=jwt,pub-key={PUBLIC},sign-method=RS256");
    Group::fresh("tokens of somebody else")
        .flags(&["--bcrypt-cost=4", &only_verifies])
        .setup(users)
        .cases(&[], async |t| {
            t.refused(authenticate("u1", "p1"), E::VerifyOnly).await?;
            t.refused(authenticate("u1", "wrong"), E::AuthFailed).await
        })
        .cases(&[], async |t| {
            let signing = t.another(&["--bcrypt-cost=4", &SIGNS]).await;
            users(&signing).await?;
            let token = login(&signing, "u1", "p1").await?.token;
            with(t, token).ok(range("foo")).await.map(drop)
        })
}
