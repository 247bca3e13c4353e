//! One row for each kind of request in the log: the permission that it needs, and which alarms refuse it.
//!
//! When an entry is applied, the gates come in the order of the columns: the CORRUPT alarm, the NOSPACE
//! alarm, the caller's permission, the quota, and then the request's own checks.

/// The permission that an entry needs when it is applied while auth is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right {
    /// None, or one that was already checked before the proposal.
    None,
    /// The root role; the auth revision is not compared.
    Root,
    /// Permissions for the keys that the request names, in all its branches.
    Keys,
    /// Permissions for the keys attached to the lease.
    LeaseKeys,
    /// The root role, unless users ask about themselves.
    OwnUser,
    /// The root role, unless the caller has the role in question.
    OwnRole,
}

/// The effect of an alarm on a kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Under {
    /// The request passes.
    Passes,
    /// The request is refused.
    Refused,
    /// The request is refused if it would store something.
    RefusedIfItCosts,
}

/// The policy for one kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Field of `InternalRaftRequest`.
    pub field: u32,
    /// Name in log lines and metrics, as in etcd.
    pub name: &'static str,
    /// The effect of a CORRUPT alarm.
    pub under_corrupt: Under,
    /// The effect of a NOSPACE alarm.
    pub under_no_space: Under,
    /// The permission that is needed while auth is on.
    pub right: Right,
    /// Whether the quota is checked.
    pub costs: bool,
}

/// Field numbers of `InternalRaftRequest`.
pub mod field {
    /// Request id of entries without a header.
    pub const ID: u32 = 1;
    /// A v2 request in an old log.
    pub const V2: u32 = 2;
    /// Request id, user and auth revision.
    pub const HEADER: u32 = 100;
    /// `RangeRequest`.
    pub const RANGE: u32 = 3;
    /// `PutRequest`.
    pub const PUT: u32 = 4;
    /// `DeleteRangeRequest`.
    pub const DELETE_RANGE: u32 = 5;
    /// `TxnRequest`.
    pub const TXN: u32 = 6;
    /// `CompactionRequest`.
    pub const COMPACTION: u32 = 7;
    /// `LeaseGrantRequest`.
    pub const LEASE_GRANT: u32 = 8;
    /// `LeaseRevokeRequest`.
    pub const LEASE_REVOKE: u32 = 9;
    /// `AlarmRequest`.
    pub const ALARM: u32 = 10;
    /// `LeaseCheckpointRequest`.
    pub const LEASE_CHECKPOINT: u32 = 11;
    /// `AuthEnableRequest`.
    pub const AUTH_ENABLE: u32 = 1000;
    /// `AuthDisableRequest`.
    pub const AUTH_DISABLE: u32 = 1011;
    /// `InternalAuthenticateRequest`.
    pub const AUTHENTICATE: u32 = 1012;
    /// `AuthStatusRequest`.
    pub const AUTH_STATUS: u32 = 1013;
    /// `AuthUserAddRequest`.
    pub const USER_ADD: u32 = 1100;
    /// `AuthUserDeleteRequest`.
    pub const USER_DELETE: u32 = 1101;
    /// `AuthUserGetRequest`.
    pub const USER_GET: u32 = 1102;
    /// `AuthUserChangePasswordRequest`.
    pub const USER_CHANGE_PASSWORD: u32 = 1103;
    /// `AuthUserGrantRoleRequest`.
    pub const USER_GRANT_ROLE: u32 = 1104;
    /// `AuthUserRevokeRoleRequest`.
    pub const USER_REVOKE_ROLE: u32 = 1105;
    /// `AuthUserListRequest`.
    pub const USER_LIST: u32 = 1106;
    /// `AuthRoleListRequest`.
    pub const ROLE_LIST: u32 = 1107;
    /// `AuthRoleAddRequest`.
    pub const ROLE_ADD: u32 = 1200;
    /// `AuthRoleDeleteRequest`.
    pub const ROLE_DELETE: u32 = 1201;
    /// `AuthRoleGetRequest`.
    pub const ROLE_GET: u32 = 1202;
    /// `AuthRoleGrantPermissionRequest`.
    pub const ROLE_GRANT_PERMISSION: u32 = 1203;
    /// `AuthRoleRevokePermissionRequest`.
    pub const ROLE_REVOKE_PERMISSION: u32 = 1204;
    /// `ClusterVersionSetRequest`.
    pub const CLUSTER_VERSION_SET: u32 = 1300;
    /// `ClusterMemberAttrSetRequest`.
    pub const MEMBER_ATTR_SET: u32 = 1301;
    /// `DowngradeInfoSetRequest`.
    pub const DOWNGRADE_INFO_SET: u32 = 1302;
    /// `DowngradeVersionTestRequest`.
    pub const DOWNGRADE_VERSION_TEST: u32 = 9900;
}

const fn row(
    field: u32,
    name: &'static str,
    under_corrupt: Under,
    under_no_space: Under,
    right: Right,
    costs: bool,
) -> Policy {
    Policy { field, name, under_corrupt, under_no_space, right, costs }
}

/// The table, by field number.
pub const POLICIES: &[Policy] = {
    use Right::{Keys, LeaseKeys, None, OwnRole, OwnUser, Root};
    use Under::{Passes, Refused, RefusedIfItCosts};
    &[
        row(field::RANGE, "Range", Refused, Passes, Keys, false),
        row(field::PUT, "Put", Refused, Refused, Keys, true),
        row(field::DELETE_RANGE, "DeleteRange", Refused, Passes, Keys, false),
        row(field::TXN, "Txn", Refused, RefusedIfItCosts, Keys, true),
        row(field::COMPACTION, "Compaction", Refused, Passes, None, false),
        row(field::LEASE_GRANT, "LeaseGrant", Refused, Refused, None, true),
        row(field::LEASE_REVOKE, "LeaseRevoke", Refused, Passes, LeaseKeys, false),
        row(field::ALARM, "Alarm", Passes, Passes, None, false),
        row(field::LEASE_CHECKPOINT, "LeaseCheckpoint", Passes, Passes, None, false),
        row(field::AUTH_ENABLE, "AuthEnable", Passes, Passes, Root, false),
        row(field::AUTH_DISABLE, "AuthDisable", Passes, Passes, Root, false),
        row(field::AUTHENTICATE, "Authenticate", Passes, Passes, None, false),
        row(field::AUTH_STATUS, "AuthStatus", Passes, Passes, None, false),
        row(field::USER_ADD, "AuthUserAdd", Passes, Passes, Root, false),
        row(field::USER_DELETE, "AuthUserDelete", Passes, Passes, Root, false),
        row(field::USER_GET, "AuthUserGet", Passes, Passes, OwnUser, false),
        row(field::USER_CHANGE_PASSWORD, "AuthUserChangePassword", Passes, Passes, Root, false),
        row(field::USER_GRANT_ROLE, "AuthUserGrantRole", Passes, Passes, Root, false),
        row(field::USER_REVOKE_ROLE, "AuthUserRevokeRole", Passes, Passes, Root, false),
        row(field::USER_LIST, "AuthUserList", Passes, Passes, Root, false),
        row(field::ROLE_LIST, "AuthRoleList", Passes, Passes, Root, false),
        row(field::ROLE_ADD, "AuthRoleAdd", Passes, Passes, Root, false),
        row(field::ROLE_DELETE, "AuthRoleDelete", Passes, Passes, Root, false),
        row(field::ROLE_GET, "AuthRoleGet", Passes, Passes, OwnRole, false),
        row(field::ROLE_GRANT_PERMISSION, "AuthRoleGrantPermission", Passes, Passes, Root, false),
        row(field::ROLE_REVOKE_PERMISSION, "AuthRoleRevokePermission", Passes, Passes, Root, false),
        row(field::CLUSTER_VERSION_SET, "ClusterVersionSet", Passes, Passes, None, false),
        row(field::MEMBER_ATTR_SET, "ClusterMemberAttrSet", Passes, Passes, None, false),
        row(field::DOWNGRADE_INFO_SET, "DowngradeInfoSet", Passes, Passes, None, false),
        row(field::DOWNGRADE_VERSION_TEST, "DowngradeVersionTest", Passes, Passes, None, false),
    ]
};

/// The row of a request; `None` for an unknown field.
pub fn policy_of(field: u32) -> Option<&'static Policy> {
    POLICIES.binary_search_by_key(&field, |policy| policy.field).ok().map(|at| &POLICIES[at])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_stand_in_the_order_of_their_fields() {
        assert!(POLICIES.windows(2).all(|pair| pair[0].field < pair[1].field));
        assert_eq!(policy_of(field::PUT).map(|policy| policy.name), Some("Put"));
        assert_eq!(policy_of(field::V2), None);
    }

    #[test]
    fn requests_that_count_against_the_quota_are_those_that_nospace_may_refuse() {
        for policy in POLICIES {
            assert_eq!(policy.costs, policy.under_no_space != Under::Passes, "{}", policy.name);
        }
    }

    #[test]
    fn a_corrupt_cluster_refuses_all_that_touches_keys_or_leases() {
        let refused: Vec<_> =
            POLICIES.iter().filter(|policy| policy.under_corrupt == Under::Refused).map(|p| p.name).collect();
        assert_eq!(
            refused,
            ["Range", "Put", "DeleteRange", "Txn", "Compaction", "LeaseGrant", "LeaseRevoke"]
        );
    }
}
