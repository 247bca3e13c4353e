//! The one task that drives the core's `Supervisor` and performs its effects.
//!
//! Reading order: `handle.rs` (what other threads use), `operations.rs` (effects that return an input), `notices.rs`,
//! `process.rs` (restarts and exits).

mod handle;
mod notices;
mod operations;
mod process;

use std::convert::Infallible;
use std::sync::Arc;

use disk::guard::Guarded;
use etcdserver::effect::RaftInput;
use etcdserver::supervisor::{Effect, Facts, Input, Signal, Stop, Supervisor};
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use rafthttp::survey::describe;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

use self::handle::Message;
pub(crate) use self::handle::Supervision;
pub(crate) use self::process::{FINDING_VARIABLE, restart, restore_process_name};
use crate::mail::MemberInput;
use crate::member::autopilot::id_value;
use crate::member::handle::Shared;

struct Task {
    shared: Arc<Shared>,
    supervisor: Supervisor,
    /// The supervisor has at most one of each kind in progress, and one hash for each peer.
    operations: FuturesUnordered<LocalBoxFuture<'static, Input>>,
    stop: Option<oneshot::Sender<Stop>>,
    /// The members in the last comparison, for log messages.
    compared: Vec<String>,
}

/// Runs until the process ends, also during an orderly stop, which it requests through `stop`. It handles signals from
/// its first poll on.
pub(crate) async fn run(
    shared: Arc<Shared>,
    supervisor: Supervisor,
    stop: oneshot::Sender<Stop>,
) -> Infallible {
    let mut terminate = signal(SignalKind::terminate()).expect("failed to install the signal handlers");
    let mut interrupt = signal(SignalKind::interrupt()).expect("failed to install the signal handlers");
    let segment = Guarded::Last { dir: shared.core.wal_path(), extension: "wal" };
    shared.files.guard(vec![Guarded::File(shared.core.db_path()), segment]);
    let (operations, supervision) = (FuturesUnordered::new(), &shared.supervision);
    let mut task =
        Task { shared: shared.clone(), supervisor, operations, stop: Some(stop), compared: Vec::new() };
    let mut messages = Vec::new();
    loop {
        supervision.inbox.take(&mut messages);
        messages.drain(..).for_each(|message| task.receive(message));
        task.step(None);
        let input = tokio::select! {
            biased;
            _ = terminate.recv() => Input::Signal(Signal::Terminate),
            _ = interrupt.recv() => Input::Signal(Signal::Interrupt),
            () = supervision.inbox.waker().0.notified() => continue,
            Some(input) = task.operations.next() => input,
            () = tokio::time::sleep_until(shared.instant_of(task.supervisor.deadline_ns()).into()) => continue,
            () = supervision.compare_soon.notified() => Input::CompareSoon,
        };
        task.step(Some(input));
    }
}

impl Task {
    fn receive(&mut self, message: Message) {
        match message {
            Message::Failed(failure) => self.step(Some(Input::Failed(failure))),
            Message::Removed => self.step(Some(Input::Removed)),
            Message::Replacing(done) => {
                self.step(Some(Input::Replacing));
                done.send(()).expect("the commit thread waits for this");
            }
        }
    }

    fn step(&mut self, input: Option<Input>) {
        let state = self.shared.published.load();
        let (now, facts) = (self.shared.now(), Facts::of(&state.store, state.role));
        drop(state);
        if let Some(Input::Compared(comparison)) = &input {
            self.compared = describe(comparison);
        }
        match input {
            Some(input) => self.supervisor.input(now, &facts, input),
            None => self.supervisor.tick(now, &facts),
        }
        self.shared.supervision.publish(self.supervisor.status());
        for effect in self.supervisor.take_effects() {
            self.perform(effect);
        }
    }

    fn start(&self, operation: impl Future<Output = Input> + 'static) {
        self.operations.push(operation.boxed_local());
    }

    fn perform(&mut self, effect: Effect) {
        let shared = self.shared.clone();
        match effect {
            Effect::InspectFiles => self.start(operations::inspect_files(shared)),
            Effect::Poll(topic) => self.start(operations::poll_peers(shared, topic)),
            Effect::Hash { peer, revision } => self.start(operations::hash(shared, peer, revision)),
            Effect::CheckWal(topic) => self.start(operations::check_wal(shared, topic)),
            Effect::CheckArchive => self.start(operations::check_archive(shared)),
            Effect::Compare => self.start(operations::compare(shared)),
            // Not awaited, so that a hung disk does not stop the comparisons.
            Effect::StoreProvenance => _ = tokio::task::spawn_blocking(move || shared.store_provenance()),
            Effect::TrustChecksums => shared.published.load().store.view.file().trust_checksums(),
            Effect::LeaveRaft => shared.leave_raft(),
            Effect::Isolate(is_isolated) => shared.tell_raft(RaftInput::Isolated(is_isolated)),
            Effect::HandOver(successor) => {
                let fields = [("transferee-member-id", id_value(successor))];
                shared.logger.warn("transferring leadership, because the database is corrupt", &fields);
                shared.member.push(MemberInput::TransferLeader(successor));
            }
            Effect::Stop(stop) => {
                let sent = self.stop.take().map(|sender| sender.send(stop));
                assert!(sent == Some(Ok(())), "a member stops once, and waits for that");
            }
            // If this returns, the signal that has prevented it is the next input.
            Effect::Restart { finding } => restart(&shared, &finding),
            Effect::Exit(exit) => process::exit(&shared, &exit),
            Effect::Notice(notice) => notices::log(&shared, notice, &self.compared),
        }
    }
}
