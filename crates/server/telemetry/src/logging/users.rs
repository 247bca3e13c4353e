//! Log lines about changes of users and roles, in etcd's words. Every member writes them as it applies a change.

use api::authpb::permission::Type;
use api::etcdserverpb as pb;
use etcdserver::apply::policy::field;
use etcdserver::apply::request::Envelope;
use etcdserver::auth::AuthState;
use prost::{DecodeError, Message};

use super::{Field, Level, Logger};

/// Level, text and fields.
type Told = (Level, &'static str, Vec<Field<'static>>);

/// Logs a request that has been applied, if it has changed users or roles. `auth` is the state from before.
pub fn say_changed(logger: &Logger, auth: &AuthState, request: &Envelope<'_>) {
    let told = match request.field {
        field::ROLE_ADD..=field::ROLE_REVOKE_PERMISSION => of_role(request),
        _ => of_user(auth, request),
    };
    // What was applied can be read.
    if let Ok(Some((level, text, fields))) = told {
        logger.named("", level, text, &fields);
    }
}

fn of_user(auth: &AuthState, request: &Envelope<'_>) -> Result<Option<Told>, DecodeError> {
    let (body, roles) =
        (request.body, |name: &str| auth.user(name).map_or(Vec::new(), |user| user.roles.clone()));
    let (text, fields): (&str, Vec<Field<'_>>) = match request.field {
        field::USER_ADD => {
            ("added a user", vec![("user-name", pb::AuthUserAddRequest::decode(body)?.name.into())])
        }
        field::USER_DELETE => {
            let name = pb::AuthUserDeleteRequest::decode(body)?.name;
            let had = roles(&name);
            ("deleted a user", vec![("user-name", name.into()), ("user-roles", had.into())])
        }
        field::USER_CHANGE_PASSWORD => {
            let name = pb::AuthUserChangePasswordRequest::decode(body)?.name;
            let had = roles(&name);
            ("changed a password of a user", vec![("user-name", name.into()), ("user-roles", had.into())])
        }
        field::USER_GRANT_ROLE => {
            let pb::AuthUserGrantRoleRequest { user, role } = pb::AuthUserGrantRoleRequest::decode(body)?;
            let mut all = roles(&user);
            let mut fields = vec![("user-name", user.into())];
            if all.contains(&role) {
                fields.extend([("user-roles", all.into()), ("duplicate-role-name", role.into())]);
                return Ok(Some((Level::Warn, "ignored grant role request to a user", fields)));
            }
            all.push(role.clone());
            all.sort();
            fields.extend([("user-roles", all.into()), ("added-role-name", role.into())]);
            ("granted a role to a user", fields)
        }
        field::USER_REVOKE_ROLE => {
            let pb::AuthUserRevokeRoleRequest { name, role } = pb::AuthUserRevokeRoleRequest::decode(body)?;
            let had = roles(&name);
            let left: Vec<String> = had.iter().filter(|known| **known != role).cloned().collect();
            let fields = vec![
                ("user-name", name.into()),
                ("old-user-roles", had.into()),
                ("new-user-roles", left.into()),
                ("revoked-role-name", role.into()),
            ];
            ("revoked a role from a user", fields)
        }
        _ => return Ok(None),
    };
    Ok(Some((Level::Info, text, fields)))
}

fn of_role(request: &Envelope<'_>) -> Result<Option<Told>, DecodeError> {
    let (body, shown) = (request.body, |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned());
    let (text, fields): (&str, Vec<Field<'_>>) = match request.field {
        field::ROLE_ADD => {
            ("created a role", vec![("role-name", pb::AuthRoleAddRequest::decode(body)?.name.into())])
        }
        field::ROLE_DELETE => {
            ("deleted a role", vec![("role-name", pb::AuthRoleDeleteRequest::decode(body)?.role.into())])
        }
        field::ROLE_GRANT_PERMISSION => {
            let request = pb::AuthRoleGrantPermissionRequest::decode(body)?;
            let given = request.perm.unwrap_or_default();
            let fields = vec![
                ("user-name", request.name.into()),
                ("permission-name", Type::try_from(given.perm_type).unwrap_or_default().as_str_name().into()),
                ("key", shown(&given.key).into()),
                ("range-end", shown(&given.range_end).into()),
            ];
            ("granted/updated a permission to a user", fields)
        }
        field::ROLE_REVOKE_PERMISSION => {
            let request = pb::AuthRoleRevokePermissionRequest::decode(body)?;
            let fields = vec![
                ("role-name", request.role.into()),
                ("key", shown(&request.key).into()),
                ("range-end", shown(&request.range_end).into()),
            ];
            ("revoked a permission on range", fields)
        }
        _ => return Ok(None),
    };
    Ok(Some((Level::Info, text, fields)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_of_users_and_roles_are_logged_without_passwords() {
        let lines = Logger::lines_of(|logger| {
            let say = |field: u32, body: &[u8]| {
                let request = Envelope { field, body, ..Envelope::default() };
                say_changed(logger, &AuthState::default(), &request);
            };
            let add = pb::AuthUserAddRequest {
                name: "u".into(),
                hashed_password: "secret".into(),
                ..Default::default()
            };
            say(field::USER_ADD, &add.encode_to_vec());
            let grant = pb::AuthUserGrantRoleRequest { user: "u".into(), role: "r".into() };
            say(field::USER_GRANT_ROLE, &grant.encode_to_vec());
            say(field::ROLE_ADD, &pb::AuthRoleAddRequest { name: "r".into() }.encode_to_vec());
            say(field::USER_LIST, &[]);
        });
        let texts: Vec<_> = lines.iter().map(|line| line["msg"].as_str().unwrap()).collect();
        assert_eq!(texts, ["added a user", "granted a role to a user", "created a role"]);
        assert_eq!(lines[1]["user-roles"], serde_json::json!(["r"]));
        assert!(!lines[0].to_string().contains("secret"));
    }
}
