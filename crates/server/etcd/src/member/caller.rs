//! Whether somebody who asks for something may have it, as far as that depends on the caller alone.

use std::sync::Arc;

use api::Status;
use api::error::ErrorCode;
use authn::Credentials;
use etcdserver::effect::Identity;

use crate::member::handle::Shared;

/// Identifies the caller. While auth is on, this refuses requests without a user and, if `needs_root`, those
/// of users without the root role.
pub(crate) fn check(
    shared: &Shared,
    who: &Credentials,
    needs_root: bool,
) -> Result<Option<Arc<Identity>>, Status> {
    let state = shared.published.load();
    let auth = &state.store.auth;
    let identity = shared.auth.identify(auth, who)?;
    if needs_root {
        auth.check_admin(authn::caller(identity.as_deref()))?;
    } else if auth.enabled() && identity.is_none() {
        return Err(ErrorCode::UserEmpty.into());
    }
    Ok(identity)
}

/// Refuses everybody but users with the root role. Another member may have given out the caller's token a
/// moment ago, so this first waits until it must be known here.
pub(crate) async fn check_root(shared: &Shared, who: &Credentials) -> Result<(), Status> {
    if let Some(index) = shared.auth.awaits(who)
        && shared.published.load().store.auth.enabled()
    {
        shared.token_known(index).await;
    }
    check(shared, who, true).map(drop)
}

impl Shared {
    /// Waits until a simple token can be judged that names the entry with this index. Whoever has a token got it
    /// after its entry was committed. So it is known here once this member has everything that is committed now, even
    /// if the log is not as long as the token says: then it is from before the cluster was restored from a backup.
    pub(crate) async fn token_known(&self, index: u64) {
        loop {
            let before = self.published.load().store.applied;
            let known = either(self.applied(index), self.read_index());
            // Without a leader nobody can say what is committed, so only a member that is catching up waits longer.
            if tokio::time::timeout(self.request_timeout(), known).await.is_ok()
                || self.published.load().store.applied == before
            {
                return;
            }
        }
    }

    /// Waits until an entry is applied here and its effects are published.
    async fn applied(&self, index: u64) {
        loop {
            let changed = self.changed.notified();
            if self.published.load().store.applied >= index {
                return;
            }
            changed.await;
        }
    }
}

/// Ends when one of the two has succeeded.
async fn either(applied: impl Future<Output = ()>, asked: impl Future<Output = Result<(), Status>>) {
    let confirmed = async {
        if asked.await.is_err() {
            std::future::pending::<()>().await;
        }
    };
    tokio::select! { () = applied => {}, () = confirmed => {} }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::time::Duration;

    use super::*;

    async fn ends(known: impl Future<Output = ()>) -> bool {
        tokio::time::timeout(Duration::from_millis(20), known).await.is_ok()
    }

    /// After a restore from a backup the log is short again. Clients with tokens from before waited for it to grow,
    /// gave up sooner than the member did, and so never learned that they had to log in again.
    #[tokio::test]
    async fn a_token_is_judged_as_soon_as_all_that_is_committed_is_known() {
        assert!(ends(either(pending(), ready(Ok(())))).await);
        assert!(ends(either(ready(()), pending())).await);
        let without_leader = either(pending(), ready(Err(ErrorCode::NoLeader.into())));
        assert!(!ends(without_leader).await, "it may still be a good one");
    }
}
