//! What a member does when its disk is full.
//!
//! A batch that finds no space comes back and is merged with what was applied in the meantime. The next batch
//! holds all of it, except what deletions and compaction have made unnecessary. So a change that frees space
//! never waits behind one that needs space, and the file always goes from one prefix of the log to a later
//! one.
//!
//! The deletions of a compaction are not part of that prefix and may be written in pieces. If a batch does
//! not fit with them, the next one carries fewer, down to none. Each piece that is written frees pages for
//! the next.
//!
//! As long as a quorum of the other members has space, a full disk concerns only the member that has it. That
//! member asks the others, and then withdraws from raft (`raft/participation.rs`) until there is space again
//! or it is needed.
//!
//! If too few others have space, the cluster needs this member, and it raises the NOSPACE alarm. Then only
//! deletions and compaction pass, which free space. The alarm is an ordinary log entry, and is raised again
//! if it is disarmed while there is still no space. A member that raised the alarm for its disk disarms it
//! once there is space. Either proposal can be lost, or be applied much later, so both are made again until
//! the applied alarms are as they should be.

use std::collections::BTreeMap;

use bolt::Reserve;

use super::file::SnapshotStep;
use super::{Effect, Error, Member, Report};
use crate::apply::alarm::{self, AlarmAction, Origin, Proposer};
use crate::effect::{Proposal, RaftInput};
use crate::limits::ROOM_BYTES;
use crate::now::{MILLISECOND, Now, SECOND};
use crate::raft::Demand;
use planted::Fault;

/// How long to wait before the next batch is tried. The wait is also at least `RETRY_SHARE` times as long as
/// the last attempt took, because building a large batch costs time even if it is refused. That time says little when
/// it is long: the refusal may have waited for the end of a long apply, or the process was paused.
const RETRY_NS: u64 = 500 * MILLISECOND;
const RETRY_SHARE: u64 = 8;
const RETRY_MAX_NS: u64 = 30 * SECOND;
/// When a batch does not fit, the next one carries this fraction of its compaction deletions.
const FEWER: usize = 8;
/// How many compaction deletions are tried again after a batch without any did fit.
const DELETES_MIN: usize = 32;
/// An alarm that has not been applied after this time is proposed again. So is its end.
const ALARM_LOST_NS: u64 = 5 * SECOND;
/// A member that has withdrawn does not see what is applied. It proposes the end of its alarm again after this
/// time, whether the alarm is on or not.
const ALARM_UNSEEN_NS: u64 = 60 * SECOND;
/// Free space is checked when this many bytes wait for a batch, and again after each further `LOOK_STEP`
/// bytes.
const LOOK_AT: usize = 4 << 20;
const LOOK_STEP: usize = 1 << 20;

/// How often a member without space checks its disk, and asks the other members about theirs.
const LOOK_NS: u64 = SECOND;

/// How long a refused database from the leader counts as needed. It may have shrunk since, and this member
/// only learns that when the leader sends it again.
const COPY_NEEDED_NS: u64 = 60 * SECOND;

/// If the others report space, the leader must need this member for so many election timeouts before it raises the alarm.
const DISPUTE_ELECTIONS: u64 = 2;

/// The state of a member's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The disk has space.
    Room,
    /// The disk is full, but the cluster needs this member.
    Full,
    /// The disk is full, and the others carry on without this member.
    Withdrawn,
}

/// A shortage of disk space, while it lasts.
#[derive(Debug)]
struct Lack {
    /// When something last found no space.
    last: u64,
    /// What found no space, for log lines.
    what: String,
    /// The last database from the leader that did not fit: when it was refused, and its size in bytes.
    copy: Option<(u64, u64)>,
    /// When to check again.
    next: u64,
    /// Since when the leader has needed this member although a quorum of others reports space.
    disputed_since: Option<u64>,
}

/// What the member knows about its disk space.
#[derive(Debug)]
pub(super) struct Room {
    lack: Option<Lack>,
    /// If this member has raised its alarm, it was for its disk and not for the quota. This stays true when
    /// the alarm is off again, because a proposal to raise it may still be under way.
    is_raised: bool,
    /// When to try the next batch, if the last one was refused.
    retry_at: Option<u64>,
    /// When the last batch was begun, and whether it may use the reserve.
    begun: u64,
    from_reserve: bool,
    /// The refused batch was as small as possible and could use the reserve. Whoever waits for the file now
    /// would wait for an operator.
    is_stuck: bool,
    /// Most compaction deletions in one batch.
    deletes_max: usize,
    /// When the alarm was last proposed; `None` once it has been applied.
    proposed: Option<u64>,
    /// When its end was last proposed; `None` once that has been applied.
    taken_back: Option<u64>,
    /// How many bytes were waiting for a batch when free space was last checked.
    looked_at: usize,
    /// The number of threads that wait for space for the WAL.
    pub(super) wal_waits: usize,
}

impl Default for Room {
    fn default() -> Room {
        Room {
            lack: None,
            is_raised: false,
            retry_at: None,
            begun: 0,
            from_reserve: false,
            is_stuck: false,
            deletes_max: usize::MAX,
            proposed: None,
            taken_back: None,
            looked_at: 0,
            wal_waits: 0,
        }
    }
}

impl Room {
    /// Starts over with a received database, which has replaced the one that had no space.
    pub(super) fn restart(&mut self) {
        let lack = self.lack.take().map(|lack| Lack { copy: None, ..lack });
        *self = Room { lack, is_raised: self.is_raised, wal_waits: self.wal_waits, ..Room::default() };
    }

    /// An operator has raised this member's alarm, so it stays when the disk has space again.
    pub(super) fn leave_alarm(&mut self) {
        self.is_raised = false;
    }

    /// When the next batch may be tried, if the last one was refused.
    pub(super) fn retry_at(&self) -> Option<u64> {
        self.retry_at
    }

    /// Notes that a batch is about to be made.
    pub(super) fn begin(&mut self, now_ns: u64) {
        self.begun = now_ns;
        self.looked_at = 0;
    }

    /// How much of the reserve the batch may use. A batch that was refused before may use more of it: with
    /// the alarm on, only deletions and compaction follow. The reserve is meant for them, and for the batch
    /// that must be written before them.
    pub(super) fn admit(&mut self, wanted: Reserve) -> Reserve {
        let reserve = if self.retry_at.is_some() { wanted.max(Reserve::Most) } else { wanted };
        self.from_reserve = reserve != Reserve::Keep;
        reserve
    }

    /// Notes that a batch with `carried` compaction deletions was refused. Returns how many the next one may
    /// have.
    fn refused(&mut self, carried: usize, now_ns: u64) -> usize {
        self.is_stuck = self.from_reserve && carried == 0;
        if self.from_reserve && carried > 0 {
            self.deletes_max = carried / FEWER;
            self.retry_at = Some(now_ns);
        } else {
            let took = now_ns.saturating_sub(self.begun);
            self.retry_at = Some(now_ns + (took * RETRY_SHARE).clamp(RETRY_NS, RETRY_MAX_NS));
        }
        self.deletes_max
    }

    /// Notes that a batch was committed; `some_wait` says whether compaction deletions are left. Returns how
    /// many the next batch may have.
    fn committed(&mut self, some_wait: bool) -> usize {
        self.retry_at = None;
        self.deletes_max =
            if some_wait { self.deletes_max.max(DELETES_MIN / 2).saturating_mul(2) } else { usize::MAX };
        self.deletes_max
    }
}

/// An estimate of the file space for changes of this size, with the overhead of their pages.
fn space_to_commit(bytes: usize) -> u64 {
    (bytes + bytes / 4) as u64
}

impl Member {
    /// Whether this member's disk has space and, if not, whether the others carry on without the member.
    pub fn standing(&self) -> Standing {
        match self.room.lack {
            None => Standing::Room,
            Some(_) if self.node.participation().is_withdrawing() => Standing::Withdrawn,
            Some(_) => Standing::Full,
        }
    }

    /// The batch under way found no space.
    pub(super) fn batch_refused(&mut self, now: Now, what: String) -> Result<(), Error> {
        let out = self.file.out.take().expect("an answer has a batch");
        let store = self.applier.store_mut();
        let carried = store.take_back();
        store.limit_deletes(self.room.refused(carried, now.mono_ns));
        self.file.unflushed_since.get_or_insert(now.mono_ns);
        // The next batch also completes the compaction, and holds what the snapshots wait for.
        self.file.building.extend(out.building);
        self.compaction.ended = self.compaction.ended.or(out.compacted);
        if self.file.snapshot == SnapshotStep::Committing {
            self.file.snapshot = SnapshotStep::Due;
        }
        if self.room.is_stuck && self.file.wanted.take().is_some() {
            self.effects.push(Effect::NotInFile);
        }
        self.is_dirty = true;
        self.no_space(now, what)
    }

    /// The batch under way was committed.
    pub(super) fn batch_fitted(&mut self) {
        let store = self.applier.store_mut();
        let limit = self.room.committed(self.room.deletes_max < usize::MAX && store.unflushed_ops() > 0);
        store.limit_deletes(limit);
    }

    /// Something found no space.
    pub(super) fn no_space(&mut self, now: Now, what: String) -> Result<(), Error> {
        self.record_lack(now, what, None)
    }

    /// `copy_bytes` is the size of the leader's database, if that is what did not fit.
    fn record_lack(&mut self, now: Now, what: String, copy_bytes: Option<u64>) -> Result<(), Error> {
        let is_new = self.room.lack.is_none();
        let lack = self.room.lack.get_or_insert_with(|| Lack {
            last: 0,
            what: String::new(),
            copy: None,
            next: now.mono_ns,
            disputed_since: None,
        });
        lack.last = now.mono_ns;
        lack.what = what;
        lack.copy = copy_bytes.map(|bytes| (now.mono_ns, bytes)).or(lack.copy);
        self.is_dirty |= is_new;
        self.node.is_disk_full = true;
        // A batch that waits for a WAL without space would wait for an operator.
        if self.file.deferred.is_some() && self.node.wal_is_behind() && self.file.wanted.take().is_some() {
            self.effects.push(Effect::NotInFile);
        }
        if self.applier.cluster().is_sole_voter() {
            return self.raise_alarm(now);
        }
        self.look_after_room(now);
        Ok(())
    }

    /// The member is so far behind that it needs the leader's database, but that does not fit beside its own.
    /// It cannot catch up, so it is treated as full.
    pub(super) fn no_room_for_copy(&mut self, now: Now, bytes: u64) -> Result<(), Error> {
        let what = format!(
            "not enough disk space to store the leader's database of at least {bytes} bytes next to the current one"
        );
        self.record_lack(now, what, Some(bytes))
    }

    /// During a shortage, checks at intervals whether it is over, and asks the other members about their
    /// disks.
    pub(super) fn look_after_room(&mut self, now: Now) {
        let Some(lack) = self.room.lack.as_mut().filter(|lack| now.mono_ns >= lack.next) else { return };
        lack.next = now.mono_ns + LOOK_NS;
        self.effects.push(Effect::LookForRoom);
        if !self.applier.cluster().is_sole_voter() && !self.node.participation().is_out() {
            self.effects.push(Effect::AskRoom);
        }
    }

    /// Decides, from the state of the other members, whether this one withdraws or raises the alarm. When unsure, it does
    /// neither.
    pub(super) fn others_stand(&mut self, now: Now, others: &BTreeMap<u64, Standing>) -> Result<(), Error> {
        let (demand, participation) = (self.node.demand(), self.node.participation());
        let Some(lack) = &mut self.room.lack else { return Ok(()) };
        let disputed_since = lack.disputed_since.take().unwrap_or(now.mono_ns);
        // Without a leader, silent voters may have a quorum of their own. An alarm would be committed when the network returns,
        // and stop the writes of a cluster that has not needed this member.
        if participation.is_out() || matches!(demand, Demand::NoLeader | Demand::Pending) {
            return Ok(());
        }
        let voters = self.applier.cluster().members().filter(|member| !member.is_learner);
        let voters: Vec<u64> = voters.map(|member| member.id).collect();
        let peers = || voters.iter().copied().filter(|id| *id != self.id);
        let successors: Vec<u64> = peers().filter(|id| others.get(id) == Some(&Standing::Room)).collect();
        let has_quorum = successors.len() > voters.len() / 2;
        // A new member knows no voters until it has received the log, or the leader's database.
        let is_new = voters.is_empty();
        let may_withdraw = match demand {
            Demand::Needed => false,
            // Responses are more recent than the leader's count, so that only decides about silent voters.
            Demand::Dispensable => has_quorum || is_new || peers().any(|id| !others.contains_key(&id)),
            _ => has_quorum || (is_new && lack.copy.is_some()),
        };
        if may_withdraw && !Fault::FullDiskStopsAll.is_on() {
            if !participation.is_withdrawing() {
                self.effects.push(Effect::Report(Report::Withdrawn(lack.what.clone())));
            }
            self.room.proposed = None;
            self.node.step(now, RaftInput::Withdraw { successors })?;
            return self.take_alarm_back(now);
        }
        lack.disputed_since = (has_quorum && demand == Demand::Needed).then_some(disputed_since);
        let patience_ns = DISPUTE_ELECTIONS * self.node.election_ns;
        let is_unsure = is_new || lack.disputed_since.is_some_and(|since| now.mono_ns < since + patience_ns);
        self.node.step(now, RaftInput::Return)?;
        if is_unsure { Ok(()) } else { self.raise_alarm(now) }
    }

    /// Raises the alarm unless it is on. Deletions and compaction still pass and free space.
    ///
    /// Nobody needs a learner to write, so its disk must not stop the others. It takes the log, which tells when it has
    /// become a voter.
    ///
    /// A member without space for the leader's database does not raise it either. It acknowledges no entries, so a quorum that
    /// could commit its alarm does not need it. It may also count the wrong voters, because its membership is out of date.
    fn raise_alarm(&mut self, now: Now) -> Result<(), Error> {
        let needs_copy = self.room.lack.as_ref().is_some_and(|lack| lack.copy.is_some());
        if needs_copy || self.applier.cluster().local().is_some_and(|member| member.is_learner) {
            return Ok(());
        }
        if self.has_no_space_alarm() {
            self.room.proposed = None;
            return Ok(());
        }
        if self.room.proposed.is_none_or(|at| now.mono_ns >= at + ALARM_LOST_NS) {
            self.room.proposed = Some(now.mono_ns);
            self.room.is_raised = true;
            let what = self.room.lack.as_ref().map(|lack| lack.what.clone()).unwrap_or_default();
            self.report(Report::NoSpace(what));
            self.propose_disk_alarm(now, AlarmAction::Activate, self.id)?;
        }
        Ok(())
    }

    /// Whether an earlier process has raised the alarm for this disk, and this one has not adopted it yet.
    pub(super) fn has_inherited_alarm(&self) -> bool {
        !self.room.is_raised && self.has_disk_alarm()
    }

    /// Adopts such an alarm once the state of the disk is known, so that it is cleared like one of this process.
    pub(super) fn adopt_alarm(&mut self, free_bytes: u64) {
        self.room.is_raised |=
            self.has_inherited_alarm() && (self.room.lack.is_some() || free_bytes >= self.space_to_resume());
    }

    /// The space with which writes may resume. The batch that is being committed counts, because it may still fail to fit.
    fn space_to_resume(&self) -> u64 {
        space_to_commit(self.applier.store().unflushed_bytes()) + ROOM_BYTES
    }

    /// Disarms the alarm that was raised for this disk, once the cluster does not need the member without
    /// space any more. While the quota is exceeded, too, the alarm stays.
    ///
    /// This looks at what is applied, at every tick, and not at what has been proposed: the alarm may be
    /// applied long after the space came back, and the proposal that disarms it may be lost.
    pub(super) fn take_alarm_back(&mut self, now: Now) -> Result<(), Error> {
        if !self.room.is_raised {
            return Ok(());
        }
        let (is_on, again_ns) = match self.standing() {
            Standing::Room => (self.has_no_space_alarm(), ALARM_LOST_NS),
            Standing::Full => (false, 0),
            Standing::Withdrawn => (true, ALARM_UNSEEN_NS),
        };
        if !is_on {
            self.room.taken_back = None;
        } else if self.applier.has_room(1)
            && self.room.taken_back.is_none_or(|at| now.mono_ns >= at + again_ns)
        {
            self.room.taken_back = Some(now.mono_ns);
            self.propose_disk_alarm(now, AlarmAction::Deactivate, self.id)?;
        }
        Ok(())
    }

    pub(super) fn propose_disk_alarm(
        &mut self,
        now: Now,
        action: AlarmAction,
        member_id: u64,
    ) -> Result<(), Error> {
        let applied = self.applier.applied().0;
        let proposal = alarm::proposal(action, member_id, Origin { proposer: Proposer::Disk, applied });
        Ok(self.node.step(now, RaftInput::Propose(vec![proposal]))?)
    }

    /// Looks for proposals that raise this member's alarm for another reason than its disk: the quota is
    /// exceeded, or a client wants it. Such an alarm is not disarmed here.
    pub(super) fn notice_alarm(&mut self, proposals: &[Proposal]) {
        let is_other = |proposal: &Proposal| alarm::is_no_space_proposal(proposal, self.id);
        self.room.is_raised = self.room.is_raised && !proposals.iter().any(is_other);
    }

    fn has_no_space_alarm(&self) -> bool {
        self.applier.alarms().contains(alarm::NOSPACE, self.id)
    }

    /// Whether so many applied changes are missing from the file that client requests and compaction must
    /// wait. They do not wait when the disk is full and the alarm keeps out writes: the requests that still
    /// pass free space. What can gather then is bounded by what there is to delete.
    pub(super) fn is_behind(&self) -> bool {
        self.applier.store().unflushed_bytes() > self.node.buffers.unflushed
            && !(self.room.retry_at.is_some() && self.has_no_space_alarm())
    }

    /// Whether applying must wait for the file. Entries from the leader are not held back, so a follower with
    /// a slow disk would otherwise gather all of them in memory.
    pub(super) fn must_pause(&self) -> bool {
        (self.file.out.is_some() || self.file.unflushed_since.is_some())
            && self.applier.store().unflushed_bytes() > self.unflushed_max()
    }

    /// The unflushed bytes beyond which apply pauses. With a full disk everything is applied, because it may free space.
    pub(super) fn unflushed_max(&self) -> usize {
        if self.room.retry_at.is_some() { usize::MAX } else { self.node.buffers.unflushed.saturating_mul(2) }
    }

    /// Checks free space while a batch is being written, since more may gather than the disk can take. The
    /// alarm is then raised early enough: what still fits into the reserve can always be written, and
    /// deletions after it.
    pub(super) fn look_for_room(&mut self) {
        // During a lack the ticks look, after all that arrived. This look may follow a long apply, during which
        // nobody could say that the log still lacks room.
        if self.room.lack.is_some() {
            return;
        }
        let gathered = self.applier.store().gathered_bytes();
        if gathered >= LOOK_AT.max(self.room.looked_at + LOOK_STEP) {
            self.room.looked_at = gathered;
            self.effects.push(Effect::LookForRoom);
        }
    }

    /// Takes note of how many bytes the file system has left.
    pub(super) fn room_is(&mut self, now: Now, free: u64) -> Result<(), Error> {
        let gathered = self.applier.store().gathered_bytes();
        let sizes = self.file.sizes;
        let in_file = sizes.allocated.max(sizes.total).saturating_sub(sizes.in_use);
        let room = free.saturating_add(in_file);
        if room < space_to_commit(gathered) && gathered >= LOOK_AT {
            let what = format!(
                "there may not be enough disk space to commit {gathered} pending bytes to the database"
            );
            return self.no_space(now, what);
        }
        let is_over = self.room.lack.as_ref().is_some_and(|lack| {
            self.room.retry_at.is_none()
                && self.room.wal_waits == 0
                && now.mono_ns >= lack.last + LOOK_NS
                && room >= self.space_to_resume()
                && lack.copy.is_none_or(|(at, bytes)| free > bytes || now.mono_ns >= at + COPY_NEEDED_NS)
        });
        if is_over {
            self.room.lack = None;
            self.node.is_disk_full = false;
            self.is_dirty = true;
            self.report(Report::Room);
            self.node.step(now, RaftInput::Return)?;
            self.take_alarm_back(now)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It was the database that had found no room before, and the member stayed out of raft for a minute.
    #[test]
    fn a_database_that_is_installed_needs_no_more_room() {
        let lack = Lack { last: 1, what: String::new(), copy: Some((1, 2)), next: 3, disputed_since: None };
        let mut room = Room { lack: Some(lack), ..Room::default() };
        room.restart();
        assert!(room.lack.is_some(), "until it has looked");
        assert_eq!(room.lack.and_then(|lack| lack.copy), None);
    }

    /// A refusal that came late, because a long apply was under way, put off the next batch for eight times as long.
    /// Until then writes were refused, although there was room again.
    #[test]
    fn a_refusal_that_comes_late_does_not_put_off_the_next_batch_for_long() {
        let mut room = Room::default();
        room.begin(0);
        assert_eq!(room.refused(0, 600 * SECOND), usize::MAX);
        assert_eq!(room.retry_at(), Some(630 * SECOND));
    }

    #[test]
    fn deletions_of_a_compaction_become_fewer_until_there_is_room_and_then_more() {
        let mut room = Room::default();
        room.begin(0);
        assert_eq!(room.admit(Reserve::Keep), Reserve::Keep);
        assert_eq!(room.refused(1_000, 10), usize::MAX, "it had no reserve yet");
        assert_eq!(room.retry_at(), Some(10 + RETRY_NS));
        for (carried, next) in [(1_000, 125), (125, 15), (15, 1), (1, 0)] {
            assert_eq!(room.admit(Reserve::Keep), Reserve::Most);
            assert_eq!(room.refused(carried, 20), next);
            assert_eq!(room.retry_at(), Some(20), "at once");
        }
        assert_eq!(room.admit(Reserve::All), Reserve::All);
        assert!(!room.is_stuck);
        assert_eq!(room.refused(0, 1_000_000_000), 0);
        assert!(room.is_stuck);
        assert_eq!(room.retry_at(), Some(9_000_000_000), "a long try is not repeated soon");
        assert_eq!(room.committed(true), 32);
        assert_eq!(room.retry_at(), None);
        assert_eq!(room.admit(Reserve::Keep), Reserve::Keep);
        assert_eq!(room.committed(true), 64);
        assert_eq!(room.committed(false), usize::MAX);
    }
}
