//! Asks other members about their disks: all of them while this member's disk is full, and a learner before it becomes
//! a voter.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use etcdserver::member::{Input, Standing};
use rafthttp::call;
use tokio::task::JoinSet;
use transport::http::client::Dialer;

use crate::mail::MemberInput;
use crate::member::handle::Shared;

/// Longest wait for the answer of one member. It is shorter than the time between two rounds of questions.
const ANSWER_WAIT: Duration = Duration::from_millis(800);

/// Asks a member about its disk, at one of its addresses after the other. `None` if it has no answer.
pub(crate) async fn ask(dialer: &Dialer, urls: &[String]) -> Option<Standing> {
    for url in urls {
        let answer = call::get_standing(dialer, url, ANSWER_WAIT).await;
        if answer.is_some() {
            return answer;
        }
    }
    None
}

/// Asks all other members whenever the member thread wants to know. Must run on a `LocalSet`.
pub(crate) async fn watch(shared: Arc<Shared>) {
    loop {
        shared.room_wanted.notified().await;
        let cluster = shared.published.load().store.cluster.clone();
        let mut asked = JoinSet::new();
        for member in cluster.members().filter(|member| member.id != shared.member_id).cloned() {
            let shared = shared.clone();
            asked.spawn_local(
                async move { (member.id, ask(shared.transport.dialer(), &member.peer_urls).await) },
            );
        }
        let mut others: BTreeMap<u64, Standing> = BTreeMap::new();
        while let Some(answer) = asked.join_next().await {
            if let Ok((id, Some(standing))) = answer {
                others.insert(id, standing);
            }
        }
        shared.member.push(MemberInput::Member(Input::Room(others)));
    }
}
