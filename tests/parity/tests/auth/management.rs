//! Users, roles, permissions and the switch.

use api::ErrorCode as E;
use api::authpb::Permission;
use api::authpb::permission::Type;
use api::error::Code;
use api::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleDeleteRequest, AuthRoleGetResponse,
    AuthRoleGrantPermissionRequest, AuthRoleListRequest, AuthRoleRevokePermissionRequest, AuthStatusRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserListRequest, AuthUserRevokeRoleRequest,
};
use parity::semantics::answer::text;
use parity::semantics::request::{b, put, range};
use parity::semantics::target::Side;
use parity::semantics::{Group, Status, Target, same};

use super::{
    FAST, allow, auth_revision, authenticate, grant, login, nobody, role, role_get, root, user, user_get,
    users, with,
};

pub(super) fn revoke_role(user: &str, role: &str) -> AuthUserRevokeRoleRequest {
    AuthUserRevokeRoleRequest { name: user.into(), role: role.into() }
}

pub(super) fn forbid(role: &str, key: &str, end: &str) -> AuthRoleRevokePermissionRequest {
    AuthRoleRevokePermissionRequest { role: role.into(), key: b(key), range_end: b(end) }
}

pub(super) fn change_password(name: &str, password: &str) -> AuthUserChangePasswordRequest {
    AuthUserChangePasswordRequest { name: name.into(), password: password.into(), ..Default::default() }
}

/// `KIND key..end` for each permission.
fn shown(answer: &AuthRoleGetResponse) -> Vec<String> {
    let show =
        |perm: &Permission| format!("{} {}..{}", perm.perm_type, text(&perm.key), text(&perm.range_end));
    answer.perm.iter().map(show).collect()
}

pub(super) fn groups() -> Vec<Group> {
    vec![fresh(), roles(), permissions(), switched_on(), changes()]
}

fn fresh() -> Group {
    Group::fresh("a store without users")
        .flags(FAST)
        .case("AU-001", async |t| {
            let status = t.ok(AuthStatusRequest {}).await?;
            same("status", (status.enabled, status.auth_revision), (false, 1))
        })
        .case("AU-002", async |t| t.refused(AuthEnableRequest {}, E::RootUserNotExist).await)
        .case("AU-003", async |t| t.refused(authenticate("root", "x"), E::AuthNotEnabled).await)
        .case("AU-004", async |t| {
            t.refused(user("", "x"), E::UserEmpty).await?;
            t.refused(role(""), E::RoleEmpty).await
        })
        .case("AU-005", async |t| {
            t.ok(user("root", "rpw")).await?;
            same("revision", auth_revision(&nobody(t)).await?, 2)?;
            t.refused(user("root", "rpw"), E::UserAlreadyExist).await
        })
        .case("AU-006", async |t| t.refused(AuthEnableRequest {}, E::RootRoleNotExist).await)
        .case("AU-007", async |t| t.refused(grant("root", "nope"), E::RoleNotFound).await)
        .case("AU-008", async |t| {
            t.ok(grant("root", "root")).await?;
            t.ok(grant("root", "root")).await?;
            same("revision", auth_revision(&nobody(t)).await?, 3)
        })
        .case("AU-009", async |t| t.refused(grant("nobody", "root"), E::UserNotFound).await)
        .case("AU-010", async |t| {
            t.ok(role("r1")).await?;
            t.refused(role("r1"), E::RoleAlreadyExist).await
        })
        .case("AU-011", async |t| {
            t.ok(role("root")).await?;
            same("root's", shown(&t.ok(role_get("root")).await?), vec!["2 ..\\x00".to_string()])
        })
        .case("AU-012", async |t| {
            t.refused(role_get("zz"), E::RoleNotFound).await?;
            t.refused(user_get("zz"), E::UserNotFound).await
        })
        .case("AU-013", async |t| {
            t.refused(allow("zz", Type::Read, "a", ""), E::RoleNotFound).await?;
            let without = AuthRoleGrantPermissionRequest { name: "r1".into(), perm: None };
            t.refused(without, E::PermissionNotGiven).await
        })
        .case("AU-019", async |t| t.refused(change_password("zz", "x"), E::UserNotFound).await)
        .case("AU-089", async |t| {
            let long = Status::new(Code::Unknown, "bcrypt: password length exceeds 72 bytes");
            t.fails(user("long", &"x".repeat(73)), &long).await?;
            t.fails(change_password("root", &"x".repeat(73)), &long).await?;
            t.ok(user("long", &"x".repeat(72))).await.map(drop)
        })
}

fn roles() -> Group {
    Group::fresh("users and their roles")
        .flags(FAST)
        .setup(async |t| {
            t.ok(user("u1", "p1")).await?;
            t.ok(role("r1")).await?;
            t.ok(grant("u1", "r1")).await.map(drop)
        })
        .case("AU-017", async |t| {
            t.refused(revoke_role("u1", "root"), E::RoleNotGranted).await?;
            t.refused(revoke_role("zz", "r1"), E::UserNotFound).await
        })
        .case("AU-018", async |t| {
            for name in ["b", "a", "\u{e4}", "B"] {
                t.ok(user(name, "x")).await?;
                t.ok(role(name)).await?;
            }
            let users = t.ok(AuthUserListRequest {}).await?.users;
            same("users", users, vec!["B", "a", "b", "u1", "\u{e4}"])?;
            same("roles", t.ok(AuthRoleListRequest {}).await?.roles, vec!["B", "a", "b", "r1", "\u{e4}"])
        })
        .case("AU-060", async |t| {
            t.ok(role("ge")).await?;
            t.ok(grant("u1", "ge")).await?;
            same("roles", t.ok(user_get("u1")).await?.roles, vec!["ge", "r1"])?;
            t.ok(AuthRoleDeleteRequest { role: "ge".into() }).await?;
            t.ok(AuthRoleDeleteRequest { role: "r1".into() }).await?;
            same("roles", t.ok(user_get("u1")).await?.roles, Vec::<String>::new())
        })
        .case("AU-062", async |t| {
            t.ok(role("r2")).await?;
            let before = auth_revision(&nobody(t)).await?;
            t.ok(allow("r2", Type::Read, "a", "")).await?;
            t.refused(allow("zz", Type::Read, "a", ""), E::RoleNotFound).await?;
            same("revision", auth_revision(&nobody(t)).await?, before + 1)
        })
}

fn permissions() -> Group {
    Group::fresh("permissions of a role")
        .flags(FAST)
        .setup(async |t| t.ok(role("r1")).await.map(drop))
        .case("AU-014", async |t| {
            for (key, end) in [("", ""), ("b", "a"), ("b", "b")] {
                t.refused(allow("r1", Type::Read, key, end), E::InvalidAuthMgmt).await?;
            }
            Ok(())
        })
        .case("AU-015", async |t| {
            t.ok(allow("r1", Type::Read, "foo", "")).await?;
            t.ok(allow("r1", Type::Readwrite, "foo", "")).await?;
            t.ok(allow("r1", Type::Read, "a", "c")).await?;
            t.ok(allow("r1", Type::Write, "x", "\0")).await?;
            same("permissions", shown(&t.ok(role_get("r1")).await?), vec!["0 a..c", "2 foo..", "1 x..\\x00"])
        })
        .case("AU-016", async |t| {
            t.refused(forbid("r1", "nokey", ""), E::PermissionNotGranted).await?;
            t.refused(forbid("r1", "a", "d"), E::PermissionNotGranted).await?;
            t.refused(forbid("zz", "a", "c"), E::RoleNotFound).await?;
            t.ok(forbid("r1", "a", "c")).await.map(drop)
        })
        .case("AU-073", async |t| {
            t.ok(role("k")).await?;
            for end in ["", "z", "p"] {
                t.ok(allow("k", Type::Read, "k", end)).await?;
            }
            t.ok(allow("k", Type::Readwrite, "k", "z")).await?;
            same("permissions", t.ok(role_get("k")).await?.perm.len(), 4)?;
            // Upstream reports success, although the role can still read.
            same("narrowed", t.ask(allow("k", Type::Write, "k", "z")).await.is_ok(), t.side() == Side::Go)?;
            t.ok(forbid("k", "k", "z")).await?;
            same("permissions", shown(&t.ok(role_get("k")).await?), vec!["0 k..", "0 k..p"])
        })
        .case("AU-074", async |t| {
            t.ok(role("odd")).await?;
            let mut odd = allow("odd", Type::Read, "k", "");
            odd.perm.as_mut().expect("it is there").perm_type = 7;
            t.ok(odd).await?;
            same("permissions", shown(&t.ok(role_get("odd")).await?), vec!["7 k.."])?;
            root(t).await?;
            t.ok(user("odd", "p")).await?;
            t.ok(grant("odd", "odd")).await?;
            t.ok(AuthEnableRequest {}).await?;
            let odd = login(t, "odd", "p").await?;
            odd.refused(range("k"), E::PermissionDenied).await?;
            odd.refused(put("k", "v"), E::PermissionDenied).await
        })
}

fn switched_on() -> Group {
    Group::fresh("management while auth is on")
        .flags(FAST)
        .setup(users)
        .case("AU-020", async |t| nobody(t).refused(AuthEnableRequest {}, E::UserEmpty).await)
        .case("AU-021", async |t| same("enabled", t.ok(AuthStatusRequest {}).await?.enabled, true))
        .case("AU-026", async |t| {
            let before = auth_revision(&nobody(t)).await?;
            login(t, "root", "rpw").await?.ok(AuthEnableRequest {}).await?;
            same("revision", auth_revision(&nobody(t)).await?, before)
        })
        .case("AU-043", async |t| {
            let u1 = login(t, "u1", "p1").await?;
            u1.refused(AuthUserListRequest {}, E::PermissionDenied).await?;
            u1.refused(AuthRoleListRequest {}, E::PermissionDenied).await?;
            u1.refused(user("x", "x"), E::PermissionDenied).await?;
            u1.refused(change_password("u1", "x"), E::PermissionDenied).await?;
            u1.refused(user_get("root"), E::PermissionDenied).await?;
            u1.refused(role_get("root"), E::PermissionDenied).await
        })
        .case("AU-044", async |t| {
            let u1 = login(t, "u1", "p1").await?;
            same("roles", u1.ok(user_get("u1")).await?.roles, vec!["r1"])?;
            same("permissions", u1.ok(role_get("r1")).await?.perm.len(), 2)
        })
        .case("AU-045", async |t| {
            let nobody = nobody(t);
            nobody.refused(AuthUserListRequest {}, E::UserEmpty).await?;
            nobody.refused(AuthRoleListRequest {}, E::UserEmpty).await?;
            nobody.refused(user("x", "x"), E::UserEmpty).await?;
            nobody.refused(change_password("u1", "x"), E::UserEmpty).await?;
            nobody.refused(user_get("u1"), E::UserEmpty).await?;
            nobody.refused(role_get("r1"), E::UserEmpty).await
        })
        .case("AU-058", async |t| {
            let root = login(t, "root", "rpw").await?;
            root.refused(AuthUserDeleteRequest { name: "root".into() }, E::InvalidAuthMgmt).await?;
            root.refused(AuthRoleDeleteRequest { role: "root".into() }, E::InvalidAuthMgmt).await?;
            root.refused(revoke_role("root", "root"), E::InvalidAuthMgmt).await
        })
        .case("AU-059", async |t| {
            let root = login(t, "root", "rpw").await?;
            root.refused(AuthUserDeleteRequest { name: "zz".into() }, E::UserNotFound).await?;
            root.refused(AuthRoleDeleteRequest { role: "zz".into() }, E::RoleNotFound).await
        })
}

async fn another_admin(t: &Target) -> parity::semantics::Outcome {
    let root = login(t, "root", "rpw").await?;
    root.ok(user("boss", "b")).await?;
    root.ok(grant("boss", "root")).await?;
    let boss = login(t, "boss", "b").await?;
    same("users", boss.ok(AuthUserListRequest {}).await?.users.len(), 5)?;
    boss.ok(AuthDisableRequest {}).await.map(drop)
}

fn changes() -> Group {
    Group::fresh("what changes do to those who are logged in")
        .flags(FAST)
        .setup(users)
        .case("AU-054", async |t| {
            let (root, u1) = (login(t, "root", "rpw").await?, login(t, "u1", "p1").await?);
            u1.ok(range("foo")).await?;
            root.ok(revoke_role("u1", "r1")).await?;
            u1.refused(range("foo"), E::PermissionDenied).await?;
            root.ok(grant("u1", "r1")).await.map(drop)
        })
        .case("AU-055", async |t| {
            let (root, u1) = (login(t, "root", "rpw").await?, login(t, "u1", "p1").await?);
            root.ok(change_password("none", "q")).await?;
            u1.ok(range("foo")).await.map(drop)
        })
        .case("AU-056", async |t| {
            let (root, v) = (login(t, "root", "rpw").await?, login(t, "u1", "p1").await?);
            root.ok(change_password("u1", "p2")).await?;
            v.refused(range("foo"), E::InvalidAuthToken).await?;
            // An invalid token is reported before the size of the request, and a missing one after it.
            let oversized = put("foo", "x".repeat(1_600_000));
            v.refused(oversized.clone(), E::InvalidAuthToken).await?;
            t.refused(oversized, E::RequestTooLarge).await?;
            t.refused(authenticate("u1", "p1"), E::AuthFailed).await?;
            login(t, "u1", "p2").await?.ok(range("foo")).await.map(drop)
        })
        .case("AU-057", async |t| {
            let root = login(t, "root", "rpw").await?;
            root.ok(user("w", "w")).await?;
            let w = login(t, "w", "w").await?;
            root.ok(AuthUserDeleteRequest { name: "w".into() }).await?;
            w.refused(range("foo"), E::InvalidAuthToken).await
        })
        .case("AU-061", async |t| {
            let root = login(t, "root", "rpw").await?;
            root.ok(user("v", "old")).await?;
            root.ok(change_password("v", "")).await?;
            t.refused(authenticate("v", ""), E::AuthFailed).await?;
            t.refused(authenticate("v", "old"), E::AuthFailed).await?;
            root.ok(AuthUserDeleteRequest { name: "v".into() }).await.map(drop)
        })
        .cases(&["AU-063", "AU-064", "AU-065"], async |t| {
            let root = login(t, "root", "rpw").await?;
            root.ok(AuthDisableRequest {}).await?;
            t.ok(range("foo")).await?;
            t.refused(authenticate("root", "rpw"), E::AuthNotEnabled).await?;
            same("users", t.ok(AuthUserListRequest {}).await?.users.len(), 4)?;
            t.ok(AuthDisableRequest {}).await?;
            root.ok(range("foo")).await?;
            with(t, "junk").ok(range("foo")).await?;
            t.ok(AuthEnableRequest {}).await?;
            root.refused(range("foo"), E::InvalidAuthToken).await
        })
        .case("AU-072", another_admin)
}
