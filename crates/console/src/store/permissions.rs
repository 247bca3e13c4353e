//! The ranges that a user may read. Every user may request their own roles.

use std::collections::BTreeSet;

use api::authpb::permission::Type;
use api::etcdserverpb::{AuthRoleGetRequest, AuthUserGetRequest};

use super::{PAGE, Store};
use crate::error::Error;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Readable {
    Prefix(Vec<u8>),
    Key(Vec<u8>),
    Range { start: Vec<u8>, end: Vec<u8> },
}

pub(crate) async fn readable(store: &Store, user: &str) -> Result<BTreeSet<Readable>, Error> {
    let mut ranges = BTreeSet::new();
    for role in store.call(AuthUserGetRequest { name: user.to_owned() }).await?.roles.into_iter().take(PAGE) {
        let granted = store.call(AuthRoleGetRequest { role }).await?.perm;
        for permission in granted.iter().filter(|one| one.perm_type != Type::Write as i32).take(PAGE) {
            let (start, end) = (permission.key.to_vec(), permission.range_end.to_vec());
            ranges.insert(match end.as_slice() {
                [] => Readable::Key(start),
                _ if end == client::prefix_end(&start) => Readable::Prefix(start),
                _ => Readable::Range { start, end },
            });
        }
    }
    Ok(ranges)
}
