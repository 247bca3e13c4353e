//! The cases `AU-*` of users, roles and logins, by number, on Go 3.7.5 and on ours; and those of other tables that need
//! users.
//!
//! Reading order: this file (who asks, and the users that most cases share), `management.rs`, `logins.rs`, `rights.rs`,
//! `ranges.rs`, `jwt.rs`, `certificates.rs`, `cluster.rs`; then `every_call.rs`, which takes every method to its rights.

mod certificates;
mod cluster;
mod every_call;
mod jwt;
mod logins;
mod management;
mod ranges;
mod rights;

use api::ErrorCode;
use api::authpb::permission::Type;
use api::authpb::{Permission, UserAddOptions};
use api::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest,
    AuthStatusRequest, AuthUserAddRequest, AuthUserGetRequest, AuthUserGrantRoleRequest, AuthenticateRequest,
};
use client::Rpc;
use parity::semantics::request::b;
use parity::semantics::{Difference, Outcome, Status, Suite, Target, covers};

/// Hashing a password takes a millisecond instead of fifty.
const FAST: &[&str] = &["--bcrypt-cost=4"];

const CERTIFICATES: &str = "in certificates.rs, over TLS";
const GATEWAY: &str = "with the JSON gateway";

/// Cases that this suite leaves out.
const NOT_HERE: &[(&str, &str)] = &[
    ("AU-075", CERTIFICATES),
    ("AU-076", CERTIFICATES),
    ("AU-077", CERTIFICATES),
    ("AU-078", CERTIFICATES),
    ("AU-079", CERTIFICATES),
    ("AU-080", CERTIFICATES),
    ("AU-081", CERTIFICATES),
    ("AU-082", GATEWAY),
    ("AU-083", GATEWAY),
    ("AU-084", GATEWAY),
    ("AU-085", CERTIFICATES),
    ("AU-086", "with the Lock service"),
    ("AU-090", "a race: one request of five on Go, and clients log in again"),
    ("AU-091", "in cluster.rs, on three members"),
    ("AU-092", GATEWAY),
    ("AU-093", CERTIFICATES),
];

fn suite() -> Suite {
    let parts = [management::groups(), logins::groups(), rights::groups(), ranges::groups(), jwt::groups()];
    Suite::new("auth", parts.into_iter().flatten().collect())
}

#[test]
fn go_and_ours_answer_alike() {
    suite().run();
}

#[test]
fn every_case_of_the_table_is_here() {
    covers(&suite(), include_str!("../../cases/auth.txt"), NOT_HERE);
}

/// A caller, with a token or without.
struct By<'a> {
    target: &'a Target,
    token: String,
}

impl By<'_> {
    async fn ask<R: Rpc>(&self, request: R) -> Result<R::Response, Status> {
        match self.token.as_str() {
            "" => self.target.ask(request).await,
            token => self.target.ask_with(request, &[("token", token.as_bytes())]).await,
        }
    }

    async fn ok<R: Rpc>(&self, request: R) -> Result<R::Response, Difference> {
        let shown = format!("{request:?}");
        self.ask(request).await.map_err(|status| Difference(format!("{shown}: expected OK, got {status}")))
    }

    async fn refused<R: Rpc>(&self, request: R, error: ErrorCode) -> Outcome {
        let shown = format!("{request:?}");
        match self.ask(request).await {
            Err(status) if status == error.into() => Ok(()),
            other => Err(Difference(format!("{shown}: expected {error:?}, got {other:?}"))),
        }
    }
}

/// A caller with this token.
fn with(target: &Target, token: impl Into<String>) -> By<'_> {
    By { target, token: token.into() }
}

/// A caller without a token.
fn nobody(target: &Target) -> By<'_> {
    with(target, "")
}

/// Logs in.
async fn login<'a>(target: &'a Target, name: &str, password: &str) -> Result<By<'a>, Difference> {
    let answer = target.ok(authenticate(name, password)).await?;
    Ok(with(target, answer.token))
}

fn authenticate(name: &str, password: &str) -> AuthenticateRequest {
    AuthenticateRequest { name: name.into(), password: password.into() }
}

fn user(name: &str, password: &str) -> AuthUserAddRequest {
    AuthUserAddRequest { name: name.into(), password: password.into(), ..Default::default() }
}

fn user_without_password(name: &str) -> AuthUserAddRequest {
    AuthUserAddRequest { options: Some(UserAddOptions { no_password: true }), ..user(name, "ignored") }
}

fn role(name: &str) -> AuthRoleAddRequest {
    AuthRoleAddRequest { name: name.into() }
}

fn grant(user: &str, role: &str) -> AuthUserGrantRoleRequest {
    AuthUserGrantRoleRequest { user: user.into(), role: role.into() }
}

fn allow(
    role: &str,
    kind: Type,
    key: impl AsRef<[u8]>,
    end: impl AsRef<[u8]>,
) -> AuthRoleGrantPermissionRequest {
    let perm = Permission { perm_type: kind as i32, key: b(key), range_end: b(end) };
    AuthRoleGrantPermissionRequest { name: role.into(), perm: Some(perm) }
}

fn user_get(name: &str) -> AuthUserGetRequest {
    AuthUserGetRequest { name: name.into() }
}

fn role_get(name: &str) -> AuthRoleGetRequest {
    AuthRoleGetRequest { role: name.into() }
}

async fn auth_revision(by: &By<'_>) -> Result<u64, Difference> {
    Ok(by.ok(AuthStatusRequest {}).await?.auth_revision)
}

/// A root user, who may do everything, and a role for `r1`.
async fn root(t: &Target) -> Outcome {
    t.ok(user("root", "rpw")).await?;
    t.ok(grant("root", "root")).await?;
    Ok(())
}

/// What most cases share: `root`/`rpw`; `u1`/`p1` who may read and write `foo` and write from `x` on; `np` without a
/// password; `none`/`p` without a role. Auth is on.
async fn users(t: &Target) -> Outcome {
    root(t).await?;
    t.ok(role("r1")).await?;
    t.ok(allow("r1", Type::Readwrite, "foo", "")).await?;
    t.ok(allow("r1", Type::Write, "x", "\0")).await?;
    t.ok(user("u1", "p1")).await?;
    t.ok(grant("u1", "r1")).await?;
    t.ok(user_without_password("np")).await?;
    t.ok(user("none", "p")).await?;
    t.ok(AuthEnableRequest {}).await?;
    Ok(())
}
