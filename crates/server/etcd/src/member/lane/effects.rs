//! Carries out the member's effects, on this thread or by handing them to the thread responsible.

use std::sync::atomic::Ordering;

use api::Status;
use api::error::ErrorCode;
use etcdserver::apply::reply::Reply;
use etcdserver::effect::{Append, Asker, RaftInput, Renewal, ReplyTo};
use etcdserver::member::{Effect, Input, ReadAhead, Report};

use super::{Lane, Outgoing};
use crate::mail::{Mail, MemberInput};
use crate::member::forward::Forward;
use crate::member::handle::Shared;
use crate::member::{commit, log, space};

/// Entries of a batch that takes much less time to apply than to write.
const SHORT_BATCH: usize = 8;

impl Lane {
    pub(super) fn effect(&mut self, effect: Effect) {
        match effect {
            Effect::Append(append) => self.append(append),
            Effect::Send(messages) => self.shared.send(messages),
            Effect::SendDatabase(message, view) => self.shared.transport.send_snapshot(message, view),
            Effect::Record(snapshot) => {
                self.hand_off_inline();
                self.log.push(log::Job::Snapshot(snapshot));
            }
            Effect::Commit(batch) => self.commit(commit::Job::Commit(batch)),
            Effect::Install { index, before } => {
                self.shared.commit.push(commit::Job::Install { index, before });
            }
            Effect::ReadAhead(piece) => self.read_ahead(piece),
            Effect::LookForRoom => {
                // If the disk cannot report its free space, a failed write will show that it is full.
                if let Ok(free) = self.shared.disk.free_bytes(&self.shared.core.snap_dir()) {
                    self.say(Input::Free(free));
                }
            }
            Effect::Space(effect) => space::carry_out(&self.shared, effect),
            Effect::CloseStreams => self.shared.transport.close_streams(),
            Effect::OpenStreams => self.shared.transport.open_streams(),
            Effect::AskRoom => self.shared.room_wanted.notify_one(),
            Effect::Renewed(renewed) => self.member.outbox().renewed.extend(renewed),
            Effect::RenewElsewhere { renewals, .. } => self.shared.renew_elsewhere(renewals),
            Effect::LeaseTimesElsewhere { questions, .. } => {
                self.shared.forwards.push_all(&mut questions.into_iter().map(Forward::Times).collect());
            }
            Effect::Members(cluster) => self.follow_members(&cluster),
            Effect::Role { role, before } => {
                self.shared.heartbeats.restart();
                self.shared.transport.set_leading(if role.is_leader { role.term } else { 0 });
                if role.leader != 0 && role.leader != before {
                    self.shared.metrics.lane.leader_changes.bump(1);
                }
            }
            Effect::AskVersions => self.versions_wanted = true,
            Effect::InFile(reached, view) => {
                for (_, done) in self.file_waiters.extract_if(.., |(index, _)| *index <= reached) {
                    // The receiver may have been dropped.
                    let _gone = done.send(Ok(view.clone()));
                }
            }
            Effect::NotInFile => {
                for (_, done) in self.file_waiters.drain(..) {
                    let _gone = done.send(Err(Status::from(ErrorCode::NoSpace)));
                }
            }
            Effect::Compacted(revision) => {
                self.shared.compaction_finished.store(revision, Ordering::Release);
                self.shared.tell_networks(|| Mail::CompactionFinished(revision));
            }
            Effect::Replaced => self.adopt_replaced_store(),
            Effect::Published => self.shared.published_itself(),
            Effect::Tokens(mut changes) => self.shared.auth.follow(&mut changes),
            Effect::Report(report) => {
                if matches!(report, Report::Compacting(_)) {
                    self.compaction.begin();
                }
                self.shared.report(&report);
            }
        }
    }

    fn adopt_replaced_store(&mut self) {
        self.shared.auth.revalidate_tokens(self.member.applier().auth());
        let store = self.member.applier().store();
        self.compaction.restart(store);
        self.shared.compaction_finished.store(store.compact_revision(), Ordering::Release);
        self.track_prefixes();
        self.publish_and_send();
        self.shared.tell_networks(|| Mail::Replaced);
    }

    fn commit(&self, job: commit::Job) {
        let (budget, bytes) = (&self.shared.budget, self.member.applier().store().unflushed_bytes());
        budget.prepare_commit(bytes);
        if self.claim_memory(bytes) {
            self.shared.commit.push(commit::Job::AwaitMemory(bytes));
        }
        self.shared.commit.push(job);
    }

    /// Has the network threads free the memory for copying entries of so many bytes, and returns whether they must.
    fn claim_memory(&self, bytes: usize) -> bool {
        let is_short = self.shared.budget.claim_for_entries(bytes);
        if is_short {
            self.shared.crowded_out_bytes.send_replace(bytes);
        }
        is_short
    }

    /// On a quick disk, a sole voter writes inline when nothing else waits, which saves two thread switches. It also
    /// does so when others wait, if the batch is small: what arrives during the write becomes the
    /// next batch, without another thread that would have to be woken for each. Otherwise the log thread
    /// writes, so that large batches are applied while the next one is being written, and group commit sees
    /// when requests arrive. In a cluster, if only with a
    /// learner, the log thread always writes, so that a slow disk delays neither heartbeats nor the connections
    /// that this thread runs. At shutdown the log thread has already ended, so this thread writes.
    fn append(&mut self, append: Append) {
        if let Some(last) = append.entries.last() {
            self.meter.appended(last.index);
        }
        let bytes: usize = append.entries.iter().map(|entry| entry.bytes.len()).sum();
        if bytes > budget::SMALL_BYTES {
            self.claim_memory(bytes + self.member.applier().store().gathered_bytes());
        }
        let delays_little = append.entries.len() <= SHORT_BATCH || self.shared.member.is_empty();
        let may_stand_still = !self.has_company() && self.log.is_quick() && delays_little;
        self.hand_off_inline();
        if self.log.is_idle() && self.stopping {
            self.log.claim().append(&self.shared, &append);
            if let Some(ready) = append.ready {
                self.say(Input::Raft(RaftInput::Persisted { ready }));
            }
        } else if self.log.is_idle() && may_stand_still {
            self.inline = Some(append);
        } else {
            self.log.push(log::Job::Append(append));
        }
    }

    /// Gives the log thread the batch that this thread was going to write, so that no later job overtakes it.
    pub(super) fn hand_off_inline(&mut self) {
        if let Some(append) = self.inline.take() {
            self.log.push(log::Job::Append(append));
        }
    }

    /// Reads the piece on a short-lived thread of its own.
    fn read_ahead(&mut self, piece: ReadAhead) {
        let shared = self.shared.clone();
        let read = move || shared.member.push(MemberInput::Member(piece.run()));
        // If no thread can be started, the compaction steps read the file themselves.
        if std::thread::Builder::new().name("read-ahead".into()).spawn(read).is_err() {
            self.say(Input::ReadAhead(None));
        }
    }

    /// Sorts the member's answers by recipient.
    pub(super) fn sort_answers(&mut self) {
        let Lane { member, shared, outgoing, meter, .. } = self;
        let waiting = member.node().waiting();
        let outbox = member.outbox();
        let lane = &shared.metrics.lane;
        for (id, to, result) in outbox.replies.drain(..) {
            let Some(outgoing) = of_network(outgoing, to) else {
                shared.tasks.tell(to, result);
                continue;
            };
            if let Some(stats) = meter.take_call(id) {
                outgoing.slow.push((to, stats));
            }
            if let Some(call) = meter.take_slowest(id) {
                outgoing.slowest.push((to, call));
            }
            outgoing.replies.push((to, result));
        }
        meter.end(waiting);
        lane.lease_expired.bump(std::mem::take(&mut outbox.expired));
        for to in outbox.read_ready.drain(..) {
            match of_network(outgoing, to) {
                Some(outgoing) => outgoing.read_ready.push(to),
                None => shared.tasks.tell(to, Ok(Reply::Nothing)),
            }
        }
        sort_renewed(shared, outgoing, outbox.renewed.drain(..));
        for (question, times) in outbox.lease_times.drain(..) {
            match of_network(outgoing, question.reply_to) {
                Some(outgoing) => outgoing.lease_times.push((question, times)),
                None => shared.peer_calls.times(question, &times),
            }
        }
        lane.proposals_failed.bump(std::mem::take(&mut outbox.proposals_failed));
        for (to, status) in outbox.refused.drain(..) {
            match of_network(outgoing, to) {
                Some(outgoing) => outgoing.refused.push((to, status)),
                None if to.asker == Asker::Peer => shared.peer_calls.refuse(to),
                None => shared.tasks.tell(to, Err(status)),
            }
        }
    }
}

/// Sorts answers to keepalives by recipient.
pub(super) fn sort_renewed(
    shared: &Shared,
    outgoing: &mut [Outgoing],
    renewed: impl IntoIterator<Item = (Renewal, i64)>,
) {
    for (renewal, ttl) in renewed {
        shared.metrics.lane.lease_renewed.bump(u64::from(ttl > 0));
        match of_network(outgoing, renewal.reply_to) {
            Some(outgoing) => outgoing.renewed.push((renewal, ttl)),
            None => shared.peer_calls.renewed(renewal, ttl),
        }
    }
}

/// The answers of this turn for the network thread that has the call; `None` if a task or a peer asked.
fn of_network(outgoing: &mut [Outgoing], to: ReplyTo) -> Option<&mut Outgoing> {
    match to.asker {
        Asker::Network(thread) => outgoing.get_mut(usize::from(thread)),
        Asker::Task | Asker::ClientTask | Asker::Peer => None,
    }
}
