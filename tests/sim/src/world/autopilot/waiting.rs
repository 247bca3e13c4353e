//! Processes without usable data. They run the product's admission, and the checker for autopilot judges its steps.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use autopilot::{Accepted, Admission, Directory, Policy, Record, Refusal, Request, Status, Step, View, Wait};
use etcdserver::bootstrap::{self, Founding};
use etcdserver::now::SECOND;

use crate::failure::{Checker, ensure, fail};
use crate::member::{Died, disk_of};
use crate::world::members::peer_url;
use crate::world::{Event, World};

/// A process that waits for admission.
pub(super) struct Process {
    admission: Admission,
    /// When its pause ends, or its request times out.
    until: u64,
    /// Its request, and where that was sent.
    sent: Option<(String, Request)>,
    /// Whether its member had been removed before it started on its corrupt files.
    was_removed: bool,
}

impl World {
    /// Whether a machine may start its member now. If not, its process waits.
    pub(in crate::world) fn admit(&mut self, member: usize) -> bool {
        if !self.settings.has_autopilot || self.autopilot.admitted.take() == Some(member) {
            return true;
        }
        if self.autopilot.waiting.contains_key(&member) {
            return false;
        }
        self.members[member].config.joining = None;
        let directory = match self.inspect(member) {
            Ok(Some(directory)) => directory,
            Ok(None) => return true,
            Err(Died(text)) => fail(Checker::Recovery, format!("member {member} does not start: {text}")),
        };
        let this = &self.members[member];
        let was_removed =
            matches!(directory, Directory::Unusable(_)) && self.model.cluster.is_removed(this.id);
        let policy = Policy { join_urls: vec![peer_url("m0")], may_replace: true };
        let admission = Admission::new(&this.config, policy, directory, self.autopilot.random.next());
        let admission = admission.expect("the flags are valid");
        self.autopilot.waiting.insert(member, Process { admission, until: 0, sent: None, was_removed });
        false
    }

    fn inspect(&self, member: usize) -> Result<Option<Directory>, Died> {
        let this = &self.members[member];
        let found = Directory::inspect(&this.disk, &this.config)?;
        if found.is_some() || !self.autopilot.lost.contains_key(&member) {
            return Ok(found);
        }
        match bootstrap::bootstrap(&disk_of(this), &this.config, &this.options) {
            Err(error) if error.is_data_fault() => Ok(Some(Directory::corrupt(&this.disk, &this.config)?)),
            Err(error) => Err(error.into()),
            Ok(_) => {
                fail(Checker::Autopilot, format!("member {member} opens a WAL that it has found corrupt"))
            }
        }
    }

    /// What a machine responds to another one, if they reach each other.
    pub(super) fn status_at(&mut self, from: usize, url: &str) -> Option<(usize, Status)> {
        // Of two machines that claim a URL, the older one has it.
        let is_there = |at: &usize| self.members[*at].config.advertise_peer_urls[0] == url;
        let at = (0..self.members.len()).find(is_there).filter(|at| self.is_linked(from, *at))?;
        let this = &self.members[at];
        if this.paused_until > self.now
            || (!self.is_healed && self.autopilot.random.per_mille(self.settings.loss))
        {
            return None;
        }
        let status = match &this.run {
            Some(run) => Status::Running(View::of(
                run.member.applier().cluster(),
                run.member.node().status().term,
                false,
            )),
            None => self.autopilot.waiting.get(&at)?.admission.status(),
        };
        Some((at, status))
    }

    /// Lets a waiting process survey the others. Sometimes it crashes instead.
    pub(super) fn step_waiting(&mut self, member: usize) {
        let Some(process) = self.autopilot.waiting.get(&member) else { return };
        if !self.is_healed && self.autopilot.random.per_mille(if process.sent.is_some() { 30 } else { 3 }) {
            return self.crash_waiting(member);
        }
        if process.until > self.now {
            return;
        }
        if let Some((_, request)) = process.sent.clone() {
            return self.respond(member, &request, Err(Refusal::Failed("timeout".to_owned())));
        }
        let contacts = process.admission.contacts().into_iter();
        let survey: BTreeMap<String, Status> =
            contacts.filter_map(|url| Some((url.clone(), self.status_at(member, &url)?.1))).collect();
        let step = self.process(member).admission.surveyed(&survey);
        self.take_step(member, step);
    }

    /// A response reaches a process, if that still waits for it.
    pub(super) fn respond(&mut self, member: usize, request: &Request, response: Result<Accepted, Refusal>) {
        let Some(process) = self.autopilot.waiting.get_mut(&member) else { return };
        let Some((url, _)) = process.sent.take_if(|(_, sent)| sent == request) else { return };
        let (is_confirmed, is_limited) = (response.is_ok(), response == Err(Refusal::TooFrequent));
        let step = process.admission.responded(&url, request, response);
        ensure!(
            is_confirmed || !matches!(step, Step::GiveUp(_)),
            Autopilot,
            "member {member} moves its files aside, although no quorum has agreed to replace it"
        );
        if is_limited && (self.is_healed || self.autopilot.random.per_mille(50)) {
            self.skip_hours();
        }
        self.take_step(member, step);
    }

    fn process(&mut self, member: usize) -> &mut Process {
        self.autopilot.waiting.get_mut(&member).expect("only waiting processes take steps")
    }

    fn take_step(&mut self, member: usize, step: Step) {
        let pause = self.autopilot.random.between(1, 5) * self.tick_ns();
        self.process(member).until = self.now + pause;
        match step {
            Step::Removed | Step::Wait(Wait::NotAdded) => {
                self.autopilot.waiting.remove(&member);
                self.clear_directory(member);
            }
            Step::Wait(wait) => self.trace.note(self.now, member, wait.reason(), 0, 0),
            Step::Bootstrap => {
                let founding = bootstrap::check_founding(&self.members[member].config);
                self.start_as(member, founding.expect("it is an initial member").local_id, None);
            }
            Step::Join(joining) => self.start_as(member, joining.local_id, Some(joining)),
            Step::Send(url, request) => {
                self.trace.note(self.now, member, "asks to join", request.replaces.unwrap_or(0) & 0xffff, 0);
                let until = self.now + 2 * SECOND + 2 * self.election_ns();
                let process = self.process(member);
                (process.until, process.sent) = (until, Some((url.clone(), request.clone())));
                self.send_join(member, &url, request);
            }
            Step::GiveUp(record) => self.give_up(member, &record),
        }
    }

    fn give_up(&mut self, member: usize, record: &Record) {
        self.trace.note(self.now, member, "gives up", record.member_id.unwrap_or(0) & 0xffff, 0);
        let this = &self.members[member];
        if !self.is_healed && self.autopilot.random.per_mille(300) {
            this.disk.fail_from(self.autopilot.random.between(1, 40), ErrorKind::Other);
        }
        let moved = record.give_up(&this.disk, &this.config, this.now(self.now));
        let is_planned = this.disk.clear_fault();
        if let Err(error) = moved {
            ensure!(is_planned, Recovery, "member {member} cannot move its files aside: {error}");
            self.crash_waiting(member);
        }
    }

    fn crash_waiting(&mut self, member: usize) {
        self.trace.note(self.now, member, "power cut while waiting", 0, 0);
        self.autopilot.waiting.remove(&member);
        let this = &mut self.members[member];
        this.disk = this.disk.snapshot_after_crash(self.autopilot.random.next());
        let delay = self.autopilot.random.between(1, 20) * self.tick_ns();
        self.after(delay, Event::Start { member });
    }

    /// The checker for autopilot: a member never takes part under an id that has forgotten something.
    pub(super) fn start_as(&mut self, member: usize, id: u64, joining: Option<Founding>) {
        let process = self.autopilot.waiting.remove(&member).expect("only waiting processes take steps");
        ensure!(
            !self.autopilot.forgotten.contains(&id),
            Autopilot,
            "member {member} starts as {id:x} after forgetting"
        );
        ensure!(!process.was_removed, Autopilot, "member {member} was removed, and comes back by itself");
        ensure!(
            !self.autopilot.intruders.contains(&member),
            Autopilot,
            "machine {member} joins with wrong flags"
        );
        let this = &mut self.members[member];
        if self.autopilot.lost.remove(&member).is_some() && this.id != id {
            self.counts.rejoins += 1;
        }
        self.by_id.remove(&std::mem::replace(&mut this.id, id));
        self.by_id.insert(id, member);
        this.config.joining = joining;
        self.autopilot.admitted = Some(member);
        self.start(member);
        let this = &self.members[member];
        if this.run.is_some() {
            Record::remove(&this.disk, &this.config).expect("a start clears the faults of the disk");
        }
    }
}
