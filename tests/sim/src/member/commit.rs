//! Simulates the commit thread, which writes the database file: one job at a time, carried out when its time
//! is over.

use std::sync::Arc;

use bolt::checkpoint::{Settings, Step, Writer};
use etcdserver::install;
use etcdserver::member::{Commit, FileState, Input as MemberInput};
use etcdserver::membership::Cluster;
use etcdserver::space::{self, DefragError};
use mvcc::{Defragmentation, DefragmentationError, DefragmentationStep, KeyReader};

use super::{Counted, Died, Input, Out, Running};

/// A job for the commit thread.
pub(super) enum Job {
    /// Write a batch.
    Commit(Commit),
    /// Replace the present database with a received one.
    Install { index: u64, before: Arc<Cluster> },
}

impl Running {
    pub(super) fn push_file(&mut self, job: Job, out: &mut Vec<Out>) {
        self.file_jobs.push_back(job);
        if self.file_jobs.len() == 1 {
            out.push(Out::Commit);
        }
    }

    /// The time of the job under way is over.
    pub(crate) fn finish_commit(
        &mut self,
        disk: &Arc<dyn disk::Disk>,
        out: &mut Vec<Out>,
    ) -> Result<(), Died> {
        let input = match self.file_jobs.pop_front() {
            None => return Ok(()),
            Some(Job::Commit(commit)) => self.commit(&commit, out)?,
            Some(Job::Install { index, before }) => {
                let old = self.db.take().expect("a running member has its database");
                let (db, installed) =
                    install::install(disk, &self.config, &self.options.db, old, index, &before)?;
                self.db = Some(db);
                self.defragmentation = None;
                self.file_cluster = installed.applier.cluster().clone();
                self.durable_cluster = self.file_cluster.clone();
                out.push(Out::Count(Counted::SnapshotInstalled));
                out.push(Out::Note("installed", index, installed.applier.applied().0));
                MemberInput::Installed(Box::new(installed))
            }
        };
        self.inbox.push_back(Input::Member(input));
        self.step_checkpoint(disk, out);
        if !self.file_jobs.is_empty() {
            out.push(Out::Commit);
        }
        Ok(())
    }

    /// One step of the checkpoint of the key index, after every eighth transaction. Its failures stop no member.
    fn step_checkpoint(&mut self, disk: &Arc<dyn disk::Disk>, out: &mut Vec<Out>) {
        let view = self.db.as_ref().expect("a running member has its database").reader().view();
        if self.options.db.checkpoint_seed.is_none() || !view.txid().is_multiple_of(8) {
            return;
        }
        let settings = Settings { live_bytes_min: 0, free_bytes_min: 0, ..Settings::new(KeyReader::abridge) };
        let writer = self
            .checkpoints
            .get_or_insert_with(|| Writer::new(disk.clone(), self.config.derived_dir(), settings));
        let outcome = match writer.step(&view) {
            Ok(Step::Written { .. }) => "checkpoint",
            Ok(Step::Idle | Step::Working) => return,
            Err(_) => "checkpoint failed",
        };
        out.push(Out::Note(outcome, view.txid(), 0));
    }

    fn commit(&mut self, commit: &Commit, out: &mut Vec<Out>) -> Result<MemberInput, Died> {
        let (index, cluster) = (commit.index(), commit.cluster().clone());
        let db = self.db.as_mut().expect("a running member has its database");
        match commit.write(db, &mut || ()) {
            Ok(()) => {}
            Err(error) if error.is_no_space() => {
                out.push(Out::Note("no room: batch", index, 0));
                return Ok(MemberInput::CommitRefused(error.to_string()));
            }
            Err(error) => return Err(error.into()),
        }
        commit.sync(db)?;
        let before = std::mem::replace(&mut self.file_cluster, cluster);
        self.durable_cluster = if commit.is_forced() { self.file_cluster.clone() } else { before };
        out.push(Out::Note("committed", index, u64::from(commit.is_forced())));
        Ok(MemberInput::Committed(state_of(db)))
    }

    /// Makes the checksums durable, so that any later damage to the file is certain to be found.
    pub(crate) fn save_checksums(&mut self) -> Result<(), Died> {
        Ok(self.db.as_mut().expect("a running member has its database").save_checksums()?)
    }

    /// The bytes of the database as a peer would receive them.
    pub(crate) fn copy_database(&self) -> Result<Vec<u8>, Died> {
        let view = self.db.as_ref().expect("a running member has its database").reader().view();
        let mut bytes = vec![0; view.stream_len() as usize];
        let mut at = 0;
        while at < bytes.len() {
            at += view.read_chunk(at as u64, &mut bytes[at..])?;
        }
        Ok(bytes)
    }

    /// One step of a defragmentation, if no other job is waiting. Returns true if there is more to do.
    pub(crate) fn defragment_step(&mut self) -> Result<bool, Died> {
        if !self.file_jobs.is_empty() {
            return Ok(true);
        }
        let Some(db) = self.db.as_mut() else { return Ok(false) };
        let step = match self.defragment_limit {
            Some(limit) if self.defragmentation.is_none() => db
                .defragment_step_below(limit)
                .map(|progress| progress.done)
                .map_err(DefragmentationError::File),
            _ => {
                let compact_revision = self.member.applier().store().compact_revision();
                let requested =
                    self.defragmentation.get_or_insert_with(|| Defragmentation::new(compact_revision));
                requested.step(db).map(|step| step == DefragmentationStep::Done)
            }
        };
        let is_done = match step {
            Ok(is_done) => is_done,
            Err(DefragmentationError::File(error)) if !error.is_no_space() => return Err(error.into()),
            Err(error) => {
                self.defragmented(Err(DefragError::Interrupted(error.to_string())));
                return Ok(false);
            }
        };
        let moved = MemberInput::Moved(state_of(db));
        self.inbox.push_back(Input::Member(moved));
        if is_done {
            self.defragmented(Ok(()));
        }
        Ok(!is_done)
    }

    /// Tells the member, if it has asked for the defragmentation.
    fn defragmented(&mut self, result: Result<(), DefragError>) {
        self.defragmentation = None;
        if self.defragment_limit.take().is_some() {
            self.inbox.push_back(Input::Member(MemberInput::Space(space::Input::Defragmented(result))));
        }
    }
}

fn state_of(db: &bolt::Db) -> FileState {
    FileState { view: db.reader().view(), sizes: db.sizes() }
}
