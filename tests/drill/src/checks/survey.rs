//! What clients and probes get from each member at one moment.

use std::error::Error;
use std::time::Instant;

use api::etcdserverpb as pb;
use api::mvccpb::KeyValue;
use futures_util::future::join_all;
use tonic::{Code, Status};

use crate::exemption::Exemption;
use crate::ledger::{self, Doubt, HISTORY_TARGET};
use crate::load::{REQUEST_LIMIT, all_keys};
use crate::machine::{Harm, Role};
use crate::tools::Pki;
use crate::verdict::{Checked, Service};
use crate::volume::DiskFault;
use crate::world::World;

#[derive(PartialEq)]
pub(super) struct Data {
    pub(super) kvs: Vec<KeyValue>,
    /// The old revision that faults change, unless it is compacted.
    history: Option<KeyValue>,
}

pub(super) struct View {
    pub(super) member: usize,
    pub(super) write: Result<(), Status>,
    pub(super) data: Result<Data, Status>,
    /// Whether it has returned data, and all of it is right.
    pub(super) is_correct: bool,
    pub(super) list: Option<Vec<pb::Member>>,
}

impl View {
    /// Whether the Go client turns to another member after each of these failures.
    fn sends_clients_away(&self, role: Role) -> bool {
        // Only errors of the transport have a source.
        let is_closed = |error: &Status| error.source().is_some();
        let repeats_read = |error: &Status| is_closed(error) || error.code() == Code::Unavailable;
        let repeats_write = |error: &Status| {
            is_closed(error) || (repeats_read(error) && error.message() == client::NOT_TAKEN)
        };
        self.data.as_ref().err().is_none_or(repeats_read)
            && (role == Role::Learner || self.write.as_ref().err().is_none_or(repeats_write))
    }
}

pub(super) struct Survey {
    pub(super) views: Vec<View>,
}

impl Survey {
    pub(super) fn accepts_writes(&self) -> bool {
        self.views.iter().any(|view| view.write.is_ok())
    }

    /// The members that return the same data as this one.
    pub(super) fn agreeing_with(&self, view: &View) -> Vec<usize> {
        let agrees = |other: &&View| matches!((&view.data, &other.data), (Ok(a), Ok(b)) if a == b);
        self.views.iter().filter(agrees).map(|other| other.member).collect()
    }
}

impl World<'_> {
    pub(super) fn survey(&mut self) -> Checked<Survey> {
        let members = self.members();
        let views = self.runtime.block_on(async {
            let writes = join_all(members.iter().map(|i| async {
                self.require_process(*i)?;
                self.machines[*i].client.write().await
            }));
            join_all(members.iter().zip(writes.await).map(|(i, write)| self.view(*i, write))).await
        });
        for View { member, write, data, is_correct, .. } in &views {
            let (write, keys) =
                (write.as_ref().map_err(Status::message), data.as_ref().map(|data| data.kvs.len()));
            let keys = keys.map_err(Status::message);
            self.trace(&format!("  m{member}: write {write:?}, keys {keys:?}, correct: {is_correct}"));
        }
        // A request that timed out may have taken effect since.
        for list in views.iter().filter(|view| view.write.is_ok()).filter_map(|view| view.list.as_ref()) {
            for i in self.select(|machine| machine.requested_role == Some(machine.role_in(list))) {
                self.set_role(i, self.machines[i].role_in(list))?;
            }
        }
        self.check_safety()?;
        Ok(Survey { views })
    }

    fn require_process(&self, i: usize) -> Result<(), Status> {
        self.machines[i].can_respond().then_some(()).ok_or_else(|| Status::unavailable("not running"))
    }

    async fn view(&self, member: usize, write: Result<(), Status>) -> View {
        let (machine, sent) = (&self.machines[member], Instant::now());
        let data = self.read_data(member).await;
        let is_correct = data.as_ref().is_ok_and(|Data { kvs, history }| {
            let may_lag = machine.role == Role::Learner;
            history.as_ref().is_none_or(|kv| kv.value == ledger::latest_value(HISTORY_TARGET))
                && ledger::check_values(kvs, Doubt::Nothing).is_ok()
                && (may_lag || self.shared.lock().ledger.check(kvs, sent, Doubt::Nothing).is_ok())
        });
        let list = match data {
            Ok(_) => machine.client.call(pb::MemberListRequest { linearizable: false }).await.ok(),
            Err(_) => None,
        };
        View { member, write, data, is_correct, list: list.map(|list| list.members) }
    }

    async fn read_data(&self, i: usize) -> Result<Data, Status> {
        self.require_process(i)?;
        let client = &self.machines[i].client;
        let local = pb::RangeRequest { serializable: true, ..all_keys() };
        let kvs = match self.machines[i].role {
            Role::Learner => client.call(local.clone()).await?.kvs,
            _ => client.read().await?,
        };
        let old =
            pb::RangeRequest { key: ledger::LATEST.into(), revision: HISTORY_TARGET as i64 + 2, ..local };
        let history = match client.call(old).await {
            Err(error) if error.code() == Code::OutOfRange => None,
            response => response?.kvs.pop(),
        };
        Ok(Data { kvs, history })
    }

    pub(super) fn probe(&self, i: usize, path: &str) -> bool {
        let (url, tls) = (self.machines[i].probe_url(), self.pki.as_ref().map(Pki::for_http));
        let request = client::page::get(&url, path, tls.as_ref(), (Instant::now() + REQUEST_LIMIT).into());
        self.runtime.block_on(request).is_ok_and(|answer| answer.response.status().is_success())
    }

    /// Whether the member serves everything that its role allows.
    pub(super) fn works(&self, view: &View) -> bool {
        view.data.is_ok() && (view.write.is_ok() || self.machines[view.member].role == Role::Learner)
    }

    /// Whether two voters return different data to linearizable reads.
    pub(super) fn voters_differ(&self, survey: &Survey) -> bool {
        let voters = survey.views.iter().filter(|view| self.machines[view.member].role == Role::Voter);
        let data: Vec<&Data> = voters.filter_map(|view| view.data.as_ref().ok()).collect();
        data.windows(2).any(|pair| pair[0] != pair[1])
    }

    /// Whether every member works, and all have the same data.
    pub(super) fn is_healthy(&self, survey: &Survey) -> bool {
        survey.views.iter().all(|view| self.works(view))
            && survey.agreeing_with(&survey.views[0]) == self.members()
    }

    /// Why a member need not work although others do.
    fn member_exemption(&self, view: &View) -> Option<Exemption> {
        let machine = &self.machines[view.member];
        let has_outage = !machine.outages.is_empty() || machine.volume.fault() == Some(DiskFault::Hung);
        match machine.harm {
            _ if machine.is_sound() => None,
            _ if has_outage => Some(Exemption::Outage),
            _ if machine.release != self.newest_release() => Some(Exemption::OtherRelease),
            _ if !self.has_sound_quorum() => Some(Exemption::NoAlternative),
            Harm::Log => Some(Exemption::LostLog),
            Harm::RandomPage => Some(Exemption::RandomDamage),
            _ => (!machine.can_respond() || view.sends_clients_away(machine.role))
                .then_some(Exemption::ClientsMoveOn),
        }
    }

    pub(super) fn service(&self, survey: &Survey) -> Service {
        let views = || survey.views.iter();
        // A learner that is cut off serves its local data, and cannot compare it with anybody's.
        let is_wrong =
            |view: &View| view.data.is_ok() && !view.is_correct && self.machines[view.member].is_up();
        if !views().any(|view| view.write.is_ok() && view.data.is_ok()) {
            Service::Unavailable
        } else if self.voters_differ(survey) || views().any(is_wrong) {
            Service::Divergent
        } else if views().any(|view| !self.works(view) && self.member_exemption(view).is_none()) {
            Service::Degraded
        } else {
            Service::Correct
        }
    }
}
