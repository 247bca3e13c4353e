//! Every method of the API: path, kind of streaming, messages, first release, whether a learner answers it,
//! and which permission a caller needs while auth is enabled.

use crate::version::Minor;

/// Which sides send more than one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// One request, one answer.
    Unary,
    /// One request, a stream of answers.
    ServerStream,
    /// Streams in both directions.
    BidiStream,
}

/// How a learner handles a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnLearner {
    /// Refuses it with [`NotSupportedForLearner`](crate::ErrorCode::NotSupportedForLearner).
    No,
    /// Answers it.
    Yes,
    /// Answers it if the request asks for a serializable read.
    Serializable,
}

/// The permission that a caller needs while auth is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right {
    /// None. A token is ignored.
    None,
    /// None, but a token must be valid if there is one.
    GoodToken,
    /// Any authenticated user.
    User,
    /// The root role.
    Root,
    /// The root role to change something; any authenticated user to read.
    RootToChange,
    /// Read or write permission for the keys that the request names, in all its branches, and for the keys
    /// attached to the leases that it uses.
    Keys,
    /// Write permission for all keys attached to the lease.
    LeaseKeys,
    /// Any authenticated user; also read permission for the keys attached to the lease if the request asks
    /// for them.
    LeaseTime,
    /// Read permission for all keys attached to any lease.
    AllLeases,
    /// The root role, or the user that the request asks about.
    OwnUser,
    /// The root role, or the role that the request asks about.
    OwnRole,
    /// The permissions of the reads and writes that the call consists of.
    Parts,
}

/// One row of the table.
#[derive(Debug)]
pub struct Row {
    /// Which method this is.
    pub method: Method,
    /// `/package.Service/Method`.
    pub path: &'static str,
    /// The kind of streaming.
    pub kind: Kind,
    /// Full name of the request message.
    pub request: &'static str,
    /// Full name of the response message.
    pub response: &'static str,
    /// The first release that has the method. Members that emulate an older release answer Unimplemented.
    pub since: Minor,
    /// How a learner handles the call.
    pub on_learner: OnLearner,
    /// The permission that is needed while auth is enabled.
    pub right: Right,
}

macro_rules! methods {
    ($($name:ident = $path:literal, $kind:ident, $request:literal => $response:literal, ($major:literal, $minor:literal), $learner:ident, $right:ident;)*) => {
        /// A method of the API.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum Method {
            $(#[doc = concat!("`", $path, "`")] $name,)*
        }

        /// All methods, in the order of their numbers.
        pub static TABLE: &[Row] = &[$(Row {
            method: Method::$name,
            path: $path,
            kind: Kind::$kind,
            request: $request,
            response: $response,
            since: Minor::new($major, $minor),
            on_learner: OnLearner::$learner,
            right: Right::$right,
        },)*];

        impl Method {
            /// The method with this request path.
            #[must_use]
            pub fn of_path(path: &[u8]) -> Option<Method> {
                match std::str::from_utf8(path).ok()? {
                    $($path => Some(Method::$name),)*
                    _ => None,
                }
            }
        }
    };
}

methods! {
    KvRange = "/etcdserverpb.KV/Range", Unary, "etcdserverpb.RangeRequest" => "etcdserverpb.RangeResponse", (3, 0), Serializable, Keys;
    KvRangeStream = "/etcdserverpb.KV/RangeStream", ServerStream, "etcdserverpb.RangeRequest" => "etcdserverpb.RangeStreamResponse", (3, 7), No, Keys;
    KvPut = "/etcdserverpb.KV/Put", Unary, "etcdserverpb.PutRequest" => "etcdserverpb.PutResponse", (3, 0), No, Keys;
    KvDeleteRange = "/etcdserverpb.KV/DeleteRange", Unary, "etcdserverpb.DeleteRangeRequest" => "etcdserverpb.DeleteRangeResponse", (3, 0), No, Keys;
    KvTxn = "/etcdserverpb.KV/Txn", Unary, "etcdserverpb.TxnRequest" => "etcdserverpb.TxnResponse", (3, 0), No, Keys;
    KvCompact = "/etcdserverpb.KV/Compact", Unary, "etcdserverpb.CompactionRequest" => "etcdserverpb.CompactionResponse", (3, 0), No, Root;
    Watch = "/etcdserverpb.Watch/Watch", BidiStream, "etcdserverpb.WatchRequest" => "etcdserverpb.WatchResponse", (3, 0), No, Keys;
    LeaseGrant = "/etcdserverpb.Lease/LeaseGrant", Unary, "etcdserverpb.LeaseGrantRequest" => "etcdserverpb.LeaseGrantResponse", (3, 0), No, User;
    LeaseRevoke = "/etcdserverpb.Lease/LeaseRevoke", Unary, "etcdserverpb.LeaseRevokeRequest" => "etcdserverpb.LeaseRevokeResponse", (3, 0), No, LeaseKeys;
    LeaseKeepAlive = "/etcdserverpb.Lease/LeaseKeepAlive", BidiStream, "etcdserverpb.LeaseKeepAliveRequest" => "etcdserverpb.LeaseKeepAliveResponse", (3, 0), No, LeaseKeys;
    LeaseTimeToLive = "/etcdserverpb.Lease/LeaseTimeToLive", Unary, "etcdserverpb.LeaseTimeToLiveRequest" => "etcdserverpb.LeaseTimeToLiveResponse", (3, 1), No, LeaseTime;
    LeaseLeases = "/etcdserverpb.Lease/LeaseLeases", Unary, "etcdserverpb.LeaseLeasesRequest" => "etcdserverpb.LeaseLeasesResponse", (3, 3), No, AllLeases;
    MemberAdd = "/etcdserverpb.Cluster/MemberAdd", Unary, "etcdserverpb.MemberAddRequest" => "etcdserverpb.MemberAddResponse", (3, 0), No, Root;
    MemberRemove = "/etcdserverpb.Cluster/MemberRemove", Unary, "etcdserverpb.MemberRemoveRequest" => "etcdserverpb.MemberRemoveResponse", (3, 0), No, Root;
    MemberUpdate = "/etcdserverpb.Cluster/MemberUpdate", Unary, "etcdserverpb.MemberUpdateRequest" => "etcdserverpb.MemberUpdateResponse", (3, 0), No, Root;
    MemberList = "/etcdserverpb.Cluster/MemberList", Unary, "etcdserverpb.MemberListRequest" => "etcdserverpb.MemberListResponse", (3, 0), No, User;
    MemberPromote = "/etcdserverpb.Cluster/MemberPromote", Unary, "etcdserverpb.MemberPromoteRequest" => "etcdserverpb.MemberPromoteResponse", (3, 4), No, Root;
    MaintenanceAlarm = "/etcdserverpb.Maintenance/Alarm", Unary, "etcdserverpb.AlarmRequest" => "etcdserverpb.AlarmResponse", (3, 0), No, RootToChange;
    MaintenanceStatus = "/etcdserverpb.Maintenance/Status", Unary, "etcdserverpb.StatusRequest" => "etcdserverpb.StatusResponse", (3, 0), Yes, User;
    MaintenanceDefragment = "/etcdserverpb.Maintenance/Defragment", Unary, "etcdserverpb.DefragmentRequest" => "etcdserverpb.DefragmentResponse", (3, 0), Yes, Root;
    MaintenanceHash = "/etcdserverpb.Maintenance/Hash", Unary, "etcdserverpb.HashRequest" => "etcdserverpb.HashResponse", (3, 0), No, Root;
    MaintenanceHashKv = "/etcdserverpb.Maintenance/HashKV", Unary, "etcdserverpb.HashKVRequest" => "etcdserverpb.HashKVResponse", (3, 3), No, Root;
    MaintenanceSnapshot = "/etcdserverpb.Maintenance/Snapshot", ServerStream, "etcdserverpb.SnapshotRequest" => "etcdserverpb.SnapshotResponse", (3, 0), Yes, Root;
    MaintenanceMoveLeader = "/etcdserverpb.Maintenance/MoveLeader", Unary, "etcdserverpb.MoveLeaderRequest" => "etcdserverpb.MoveLeaderResponse", (3, 3), No, Root;
    MaintenanceDowngrade = "/etcdserverpb.Maintenance/Downgrade", Unary, "etcdserverpb.DowngradeRequest" => "etcdserverpb.DowngradeResponse", (3, 5), No, Root;
    AuthEnable = "/etcdserverpb.Auth/AuthEnable", Unary, "etcdserverpb.AuthEnableRequest" => "etcdserverpb.AuthEnableResponse", (3, 0), No, Root;
    AuthDisable = "/etcdserverpb.Auth/AuthDisable", Unary, "etcdserverpb.AuthDisableRequest" => "etcdserverpb.AuthDisableResponse", (3, 0), No, Root;
    AuthStatus = "/etcdserverpb.Auth/AuthStatus", Unary, "etcdserverpb.AuthStatusRequest" => "etcdserverpb.AuthStatusResponse", (3, 5), No, GoodToken;
    Authenticate = "/etcdserverpb.Auth/Authenticate", Unary, "etcdserverpb.AuthenticateRequest" => "etcdserverpb.AuthenticateResponse", (3, 0), No, None;
    AuthUserAdd = "/etcdserverpb.Auth/UserAdd", Unary, "etcdserverpb.AuthUserAddRequest" => "etcdserverpb.AuthUserAddResponse", (3, 0), No, Root;
    AuthUserGet = "/etcdserverpb.Auth/UserGet", Unary, "etcdserverpb.AuthUserGetRequest" => "etcdserverpb.AuthUserGetResponse", (3, 0), No, OwnUser;
    AuthUserList = "/etcdserverpb.Auth/UserList", Unary, "etcdserverpb.AuthUserListRequest" => "etcdserverpb.AuthUserListResponse", (3, 0), No, Root;
    AuthUserDelete = "/etcdserverpb.Auth/UserDelete", Unary, "etcdserverpb.AuthUserDeleteRequest" => "etcdserverpb.AuthUserDeleteResponse", (3, 0), No, Root;
    AuthUserChangePassword = "/etcdserverpb.Auth/UserChangePassword", Unary, "etcdserverpb.AuthUserChangePasswordRequest" => "etcdserverpb.AuthUserChangePasswordResponse", (3, 0), No, Root;
    AuthUserGrantRole = "/etcdserverpb.Auth/UserGrantRole", Unary, "etcdserverpb.AuthUserGrantRoleRequest" => "etcdserverpb.AuthUserGrantRoleResponse", (3, 0), No, Root;
    AuthUserRevokeRole = "/etcdserverpb.Auth/UserRevokeRole", Unary, "etcdserverpb.AuthUserRevokeRoleRequest" => "etcdserverpb.AuthUserRevokeRoleResponse", (3, 0), No, Root;
    AuthRoleAdd = "/etcdserverpb.Auth/RoleAdd", Unary, "etcdserverpb.AuthRoleAddRequest" => "etcdserverpb.AuthRoleAddResponse", (3, 0), No, Root;
    AuthRoleGet = "/etcdserverpb.Auth/RoleGet", Unary, "etcdserverpb.AuthRoleGetRequest" => "etcdserverpb.AuthRoleGetResponse", (3, 0), No, OwnRole;
    AuthRoleList = "/etcdserverpb.Auth/RoleList", Unary, "etcdserverpb.AuthRoleListRequest" => "etcdserverpb.AuthRoleListResponse", (3, 0), No, Root;
    AuthRoleDelete = "/etcdserverpb.Auth/RoleDelete", Unary, "etcdserverpb.AuthRoleDeleteRequest" => "etcdserverpb.AuthRoleDeleteResponse", (3, 0), No, Root;
    AuthRoleGrantPermission = "/etcdserverpb.Auth/RoleGrantPermission", Unary, "etcdserverpb.AuthRoleGrantPermissionRequest" => "etcdserverpb.AuthRoleGrantPermissionResponse", (3, 0), No, Root;
    AuthRoleRevokePermission = "/etcdserverpb.Auth/RoleRevokePermission", Unary, "etcdserverpb.AuthRoleRevokePermissionRequest" => "etcdserverpb.AuthRoleRevokePermissionResponse", (3, 0), No, Root;
    ElectionCampaign = "/v3electionpb.Election/Campaign", Unary, "v3electionpb.CampaignRequest" => "v3electionpb.CampaignResponse", (3, 2), No, Parts;
    ElectionProclaim = "/v3electionpb.Election/Proclaim", Unary, "v3electionpb.ProclaimRequest" => "v3electionpb.ProclaimResponse", (3, 2), No, Parts;
    ElectionLeader = "/v3electionpb.Election/Leader", Unary, "v3electionpb.LeaderRequest" => "v3electionpb.LeaderResponse", (3, 2), No, Parts;
    ElectionObserve = "/v3electionpb.Election/Observe", ServerStream, "v3electionpb.LeaderRequest" => "v3electionpb.LeaderResponse", (3, 2), No, Parts;
    ElectionResign = "/v3electionpb.Election/Resign", Unary, "v3electionpb.ResignRequest" => "v3electionpb.ResignResponse", (3, 2), No, Parts;
    Lock = "/v3lockpb.Lock/Lock", Unary, "v3lockpb.LockRequest" => "v3lockpb.LockResponse", (3, 2), No, Parts;
    Unlock = "/v3lockpb.Lock/Unlock", Unary, "v3lockpb.UnlockRequest" => "v3lockpb.UnlockResponse", (3, 2), No, Parts;
    HealthCheck = "/grpc.health.v1.Health/Check", Unary, "grpc.health.v1.HealthCheckRequest" => "grpc.health.v1.HealthCheckResponse", (3, 3), No, None;
    HealthList = "/grpc.health.v1.Health/List", Unary, "grpc.health.v1.HealthListRequest" => "grpc.health.v1.HealthListResponse", (3, 6), No, None;
    HealthWatch = "/grpc.health.v1.Health/Watch", ServerStream, "grpc.health.v1.HealthCheckRequest" => "grpc.health.v1.HealthCheckResponse", (3, 4), No, None;
}

impl Method {
    /// The method's row in the table.
    #[must_use]
    pub fn row(self) -> &'static Row {
        &TABLE[self as usize]
    }

    /// `/package.Service/Method`.
    #[must_use]
    pub fn path(self) -> &'static str {
        self.row().path
    }

    /// `package.Service` and `Method`, the labels of gRPC metrics.
    #[must_use]
    pub fn service_and_name(self) -> (&'static str, &'static str) {
        split_path(self.path()).unwrap_or_default()
    }
}

/// Splits any request path into service and method as gRPC does: drops the first slash, and splits at the
/// last one.
#[must_use]
pub fn split_path(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix('/').unwrap_or(path).rsplit_once('/')
}

/// Whether the service has any methods. gRPC has different error texts for an unknown service and an unknown
/// method.
#[must_use]
pub fn service_exists(service: &str) -> bool {
    TABLE.iter().any(|row| row.method.service_and_name().0 == service)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_in_the_order_of_their_numbers_and_found_by_path() {
        for (at, row) in TABLE.iter().enumerate() {
            assert_eq!(row.method as usize, at);
            assert_eq!(Method::of_path(row.path.as_bytes()), Some(row.method));
            assert!(Method::of_path(&row.path.as_bytes()[1..]).is_none());
        }
        assert_eq!(Method::of_path(b"/etcdserverpb.KV/Rangf"), None);
        assert_eq!(Method::of_path(b"\xff"), None);
    }

    #[test]
    fn paths_are_split_into_service_and_method() {
        assert_eq!(Method::KvPut.service_and_name(), ("etcdserverpb.KV", "Put"));
        assert_eq!(split_path("/a/b/c"), Some(("a/b", "c")));
        assert_eq!(split_path("/abc"), None);
        assert!(service_exists("grpc.health.v1.Health"));
        assert!(!service_exists("grpc.reflection.v1.ServerReflection"));
    }
}
