//! Authentication beside upstream members: their stored records, and what older releases accept.

use super::*;

#[test]
fn stored_auth_records_have_the_same_bytes_as_in_go() {
    let mut lane = Lane::new();
    let side = |lane: &Lane, bucket, key: &[u8]| lane.applier.store().side(bucket, key).map(hex::encode);
    assert_eq!(side(&lane, Bucket::Auth, b"authRevision").unwrap(), "0000000000000001");
    assert_eq!(side(&lane, Bucket::Auth, b"authEnabled"), None, "written when it is first switched");
    let nopw = pb::AuthUserAddRequest {
        name: "nopw".into(),
        options: Some(api::authpb::UserAddOptions { no_password: true }),
        ..Default::default()
    };
    for request in [
        Request { auth_user_add: Some(nopw), ..Default::default() },
        user_add("root"),
        grant_role("root", "root"),
        role_add("rw"),
        grant("rw", READWRITE, "foo", "fop"),
        grant("rw", READ, "pre", "\0"),
        user_add("u"),
        grant_role("u", "rw"),
        change_password("u"),
        role_add("other"),
        enable(),
    ] {
        lane.ask(request).unwrap();
    }
    assert_eq!(side(&lane, Bucket::AuthUsers, b"nopw").unwrap(), "0a046e6f707722020801");
    assert_eq!(side(&lane, Bucket::AuthUsers, b"u").unwrap(), "0a01751a0272772200");
    assert_eq!(
        side(&lane, Bucket::AuthRoles, b"rw").unwrap(),
        "0a027277120c08021203666f6f1a03666f70120812037072651a0100"
    );
    assert_eq!(side(&lane, Bucket::Auth, b"authEnabled").unwrap(), "01");
    assert_eq!(side(&lane, Bucket::Auth, b"authRevision").unwrap(), "000000000000000b");
    be(&mut lane, "root");
    lane.ask(disable()).unwrap();
    assert_eq!(side(&lane, Bucket::Auth, b"authEnabled").unwrap(), "00");
    assert_eq!(
        side(&lane, Bucket::Auth, b"authRevision").unwrap(),
        "000000000000000c",
        "ten changes, one switch"
    );
    let before = lane.applier.publish().auth.clone();
    let mut lane = lane.restart();
    let after = lane.applier.publish().auth.clone();
    assert_eq!((before.enabled(), before.revision()), (after.enabled(), after.revision()));
    assert_eq!((before.user("u"), before.role("rw")), (after.user("u"), after.role("rw")));
    be(&mut lane, "");
    lane.ask(enable()).unwrap();
    be(&mut lane, "u");
    assert!(lane.range(&list("foo", "fop")).is_ok(), "permissions are merged again after a restart");
}

#[test]
fn plain_text_passwords_are_hashed_alike_on_all_members() {
    let hash = |index: u64| {
        let mut lane = Lane::new();
        for _ in 1..index {
            lane.entry(EntryType::EntryNormal, Bytes::new());
        }
        let request =
            pb::AuthUserAddRequest { name: "old".into(), password: "secret".into(), ..Default::default() };
        lane.ask(Request { auth_user_add: Some(request), ..Default::default() }).unwrap();
        lane.applier.publish().auth.user("old").unwrap().password.clone()
    };
    let first = hash(1);
    assert_eq!(first, hash(1));
    assert_ne!(first, hash(2));
    let text = std::str::from_utf8(&first).unwrap();
    assert!(text.starts_with("$2a$04$"), "{text}");
    assert!(bcrypt::verify("secret", text).unwrap());
    let mut lane = Lane::new();
    let long = pb::AuthUserAddRequest { name: "l".into(), password: "x".repeat(73), ..Default::default() };
    assert!(lane.ask(Request { auth_user_add: Some(long), ..Default::default() }).is_err());
    assert!(lane.applier.publish().auth.user("l").is_none());
}

/// Members of 3.6 that have not proposed a transaction take its ranges out before they check it. Those up to 3.6.10 did
/// not check nested transactions at all, and of a put only the key. So they wrote what the others refused.
#[test]
fn what_older_members_would_not_refuse_is_tried_before_it_is_proposed() {
    let mut lane = fa();
    be(&mut lane, "root");
    lane.grant(5, 60).unwrap();
    lane.put(pb::PutRequest { lease: 5, ..put("secret", "v") }).unwrap();
    be(&mut lane, "u1");
    let mut tried = |version: &str, asked: pb::RequestOp| {
        let set = api::membershippb::ClusterVersionSetRequest { ver: version.into() };
        lane.ask(Request { cluster_version_set: Some(set), ..Default::default() }).unwrap();
        let published = lane.applier.publish();
        let caller = Caller { name: &lane.user.0, revision: lane.user.1 };
        let bytes = then(vec![p("x1", "v"), asked]).encode_to_vec();
        let request = request::Txn::parse(&bytes).unwrap();
        let is_doubtful = crate::read::may_split_members(&published, caller, &request);
        is_doubtful.then(|| crate::read::try_txn(&published, caller, &request))
    };
    let at = |revision| op::range(pb::RangeRequest { revision, ..get("foo") });
    assert_eq!(tried("3.6.0", at(0)), None);
    assert_eq!(tried("3.6.0", at(1)), Some(Ok(())));
    assert_eq!(tried("3.6.0", at(9)), Some(Err(Status::from(ErrorCode::FutureRev))));
    assert_eq!(tried("3.6.0", t(then(vec![p("foo", "v")]))), None);
    for asked in [
        r("secret"),
        t(then(vec![p("secret", "v")])),
        op::put(pb::PutRequest { prev_kv: true, ..put("x2", "v") }),
        op::put(pb::PutRequest { lease: 5, ..put("x2", "v") }),
    ] {
        let denied = Some(Err(Status::from(ErrorCode::PermissionDenied)));
        assert_eq!(tried("3.6.0", asked.clone()), denied, "{asked:?}");
        assert_eq!(tried("3.7.0", asked), None, "all members refuse it");
    }
}

/// Members of 3.5 check no permissions while an alarm is on that was raised since their start. So they deleted what the
/// others kept.
#[test]
fn what_members_of_3_5_would_not_refuse_under_an_alarm_is_tried_before_it_is_proposed() {
    let mut lane = fa();
    be(&mut lane, "root");
    lane.grant(5, 60).unwrap();
    lane.put(pb::PutRequest { lease: 5, ..put("secret", "v") }).unwrap();
    let version = |ver: &str| Request {
        cluster_version_set: Some(api::membershippb::ClusterVersionSetRequest { ver: ver.into() }),
        ..Request::default()
    };
    let tried = |lane: &Lane, user: &str, kind: u32, request: Vec<u8>| {
        let published = lane.applier.publish();
        let caller = Caller { name: user, revision: published.auth.revision() };
        let request = Bytes::from(request);
        crate::read::may_lack_checks(&published)
            .then(|| crate::read::try_request(&published, caller, kind, &request))
    };
    let delete = |key: &str| del(key, "").encode_to_vec();
    lane.ask(version("3.5.0")).unwrap();
    assert_eq!(tried(&lane, "u1", field::DELETE_RANGE, delete("secret")), None, "there is no alarm");
    let alarm = pb::AlarmRequest { action: 1, member_id: LOCAL, alarm: 1 };
    lane.ask(Request { alarm: Some(alarm), ..Request::default() }).unwrap();
    let deletion = then(vec![d("secret", "")]).encode_to_vec();
    let parsed = request::Txn::parse(&deletion).unwrap();
    let caller = Caller { name: "u1", revision: 1 };
    assert!(crate::read::may_split_members(&lane.applier.publish(), caller, &parsed));
    for (kind, request) in [
        (field::DELETE_RANGE, delete("secret")),
        (field::TXN, deletion),
        (field::LEASE_REVOKE, pb::LeaseRevokeRequest { id: 5 }.encode_to_vec()),
        (field::ROLE_ADD, pb::AuthRoleAddRequest { name: "mine".into() }.encode_to_vec()),
    ] {
        let denied = Some(Err(Status::from(ErrorCode::PermissionDenied)));
        assert_eq!(tried(&lane, "u1", kind, request.clone()), denied, "{kind}");
        assert_eq!(tried(&lane, "root", kind, request), Some(Ok(())), "{kind}");
    }
    assert_eq!(tried(&lane, "u1", field::DELETE_RANGE, delete("foo")), Some(Ok(())));
    lane.ask(version("3.6.0")).unwrap();
    assert_eq!(tried(&lane, "u1", field::DELETE_RANGE, delete("secret")), None, "all members refuse it");
}

/// A member of 3.6 had taken the name of a user from a terminal that was not set to UTF-8. Ours ended when they applied
/// that, and again at each start.
#[test]
fn names_from_older_members_need_not_be_utf8() {
    /// Applies a request of another member, with each question mark as a byte that no text holds. Returns whether it has
    /// changed anything.
    fn changes(lane: &mut Lane, request: Request) -> bool {
        let header = Some(pb::RequestHeader { id: 1, ..Default::default() });
        let mut data = Request { header, ..request }.encode_to_vec();
        data.iter_mut().filter(|byte| **byte == b'?').for_each(|byte| *byte = 0xfc);
        lane.entry(EntryType::EntryNormal, data);
        lane.last.auth_changed
    }
    let stored = |lane: &Lane| lane.applier.store().side(Bucket::AuthUsers, b"m\xfcller");
    let mut lane = Lane::new();
    assert!(changes(&mut lane, user_add("m?ller")) && changes(&mut lane, role_add("r?le")));
    assert!(!changes(&mut lane, user_add("m?ller")), "it is there already");
    assert!(changes(&mut lane, grant_role("m?ller", "r?le")));
    assert_eq!(stored(&lane).unwrap(), b"\x0a\x06m\xfcller\x1a\x04r\xfcle\x22\x00"[..], "as in Go");

    let mut lane = lane.restart();
    assert!(!changes(&mut lane, grant_role("m?ller", "r?le")), "it has the role");
    let shown = lane.applier.publish().auth.user_names();
    assert_eq!(shown, ["\u{fffd}6dfc6c6c6572"]);
    assert_eq!(
        refused(lane.ask(user_delete(&shown[0]))),
        "user name not found",
        "Go's do not know this name"
    );
    assert!(changes(&mut lane, role_delete("r?le")) && changes(&mut lane, user_delete("m?ller")));
    assert_eq!((stored(&lane), status(&mut lane)), (None, (false, 6)));
}

/// Such a name stands in the header of each request of its user.
#[test]
fn requests_of_users_with_such_names_are_applied() {
    let header = Some(pb::RequestHeader { id: 1, username: "m?ller".into(), auth_revision: 1 });
    let mut data = Request { header, put: Some(put("k", "v")), ..Default::default() }.encode_to_vec();
    data.iter_mut().filter(|byte| **byte == b'?').for_each(|byte| *byte = 0xfc);
    let mut lane = Lane::new();
    lane.entry(EntryType::EntryNormal, data);
    assert_eq!(lane.get("k").unwrap().value, "v");
}
