//! The paths of the gateway, and what each calls.

use api::methods::Method;

use crate::http::admit::below;

/// Paths below `/v3/`, sorted. A streamed range has none, as in etcd.
static ROUTES: &[(&str, Method)] = &[
    ("auth/authenticate", Method::Authenticate),
    ("auth/disable", Method::AuthDisable),
    ("auth/enable", Method::AuthEnable),
    ("auth/role/add", Method::AuthRoleAdd),
    ("auth/role/delete", Method::AuthRoleDelete),
    ("auth/role/get", Method::AuthRoleGet),
    ("auth/role/grant", Method::AuthRoleGrantPermission),
    ("auth/role/list", Method::AuthRoleList),
    ("auth/role/revoke", Method::AuthRoleRevokePermission),
    ("auth/status", Method::AuthStatus),
    ("auth/user/add", Method::AuthUserAdd),
    ("auth/user/changepw", Method::AuthUserChangePassword),
    ("auth/user/delete", Method::AuthUserDelete),
    ("auth/user/get", Method::AuthUserGet),
    ("auth/user/grant", Method::AuthUserGrantRole),
    ("auth/user/list", Method::AuthUserList),
    ("auth/user/revoke", Method::AuthUserRevokeRole),
    ("cluster/member/add", Method::MemberAdd),
    ("cluster/member/list", Method::MemberList),
    ("cluster/member/promote", Method::MemberPromote),
    ("cluster/member/remove", Method::MemberRemove),
    ("cluster/member/update", Method::MemberUpdate),
    ("election/campaign", Method::ElectionCampaign),
    ("election/leader", Method::ElectionLeader),
    ("election/observe", Method::ElectionObserve),
    ("election/proclaim", Method::ElectionProclaim),
    ("election/resign", Method::ElectionResign),
    ("kv/compaction", Method::KvCompact),
    ("kv/deleterange", Method::KvDeleteRange),
    ("kv/lease/leases", Method::LeaseLeases),
    ("kv/lease/revoke", Method::LeaseRevoke),
    ("kv/lease/timetolive", Method::LeaseTimeToLive),
    ("kv/put", Method::KvPut),
    ("kv/range", Method::KvRange),
    ("kv/txn", Method::KvTxn),
    ("lease/grant", Method::LeaseGrant),
    ("lease/keepalive", Method::LeaseKeepAlive),
    ("lease/leases", Method::LeaseLeases),
    ("lease/revoke", Method::LeaseRevoke),
    ("lease/timetolive", Method::LeaseTimeToLive),
    ("lock/lock", Method::Lock),
    ("lock/unlock", Method::Unlock),
    ("maintenance/alarm", Method::MaintenanceAlarm),
    ("maintenance/defragment", Method::MaintenanceDefragment),
    ("maintenance/downgrade", Method::MaintenanceDowngrade),
    ("maintenance/hash", Method::MaintenanceHash),
    ("maintenance/hashkv", Method::MaintenanceHashKv),
    ("maintenance/snapshot", Method::MaintenanceSnapshot),
    ("maintenance/status", Method::MaintenanceStatus),
    ("maintenance/transfer-leadership", Method::MaintenanceMoveLeader),
    ("watch", Method::Watch),
];

/// The method that a path calls; the path begins with one of the gateway's prefixes.
pub(super) fn method(path: &str) -> Option<Method> {
    let rest = below(path, "/v3/").or_else(|| below(path, "/v3beta/"))?;
    ROUTES.binary_search_by(|(known, _)| (*known).cmp(rest.as_str())).ok().map(|at| ROUTES[at].1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_route_is_found_and_every_method_has_one() {
        for (path, expected) in ROUTES {
            assert_eq!(method(&format!("/v3/{path}")), Some(*expected));
            assert_eq!(method(&format!("/v3beta/{path}")), Some(*expected));
        }
        for path in ["/v3/", "/v3/kv", "/v3/kv/range/", "/v3alpha/kv/range", "/v3/kv/rangestream"] {
            assert_eq!(method(path), None, "{path}");
        }
        for row in api::methods::TABLE.iter().filter(|row| !row.path.starts_with("/grpc.health")) {
            let is_routed = ROUTES.iter().any(|(_, method)| *method == row.method);
            assert_eq!(is_routed, row.method != Method::KvRangeStream, "{}", row.path);
        }
    }
}
