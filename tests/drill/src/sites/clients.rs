//! The requests of the application and its administrator, and the comparison of what is served with the model.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use client::Rpc;
use e2e::rpc::Link;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Status};

use super::Sites;
use super::hosts::SMALL_QUOTA;
use super::model::{HistoryId, Users, Write};
use crate::verdict::{Check, Checked};

pub(super) const BACKUP_USER: &str = "backup";
const OTHER_USERS: [&str; 2] = ["alice", "eve"];
const REQUEST_LIMIT: Duration = Duration::from_secs(5);
/// No lease expires within a drill.
const LEASE_TTL: i64 = 86_400;

/// What a member serves.
pub(super) struct Served {
    pub(super) cluster_id: u64,
    pub(super) revision: i64,
    pub(super) keys: BTreeSet<String>,
}

fn all_keys() -> pb::RangeRequest {
    pb::RangeRequest { key: "k".into(), range_end: "l".into(), keys_only: true, ..Default::default() }
}

impl Sites<'_> {
    /// A request on a new connection, which verifies that the member's certificate has `name`.
    fn call_with<R: Rpc>(&self, i: usize, pem: &Path, name: &str, request: R) -> Result<R::Response, Status> {
        let (ca, pem) = (std::fs::read(format!("h{i}/ca.crt"))?, std::fs::read(pem)?);
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(ca))
            .identity(Identity::from_pem(&pem, &pem))
            .domain_name(name);
        let endpoint = Endpoint::from_shared(self.hosts[i].client_url()).and_then(|it| it.tls_config(tls));
        let endpoint = endpoint.map_err(std::io::Error::other)?;
        self.runtime.block_on(async {
            let response = tokio::time::timeout(REQUEST_LIMIT, Link::to(endpoint).call(request)).await;
            response.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response")))
        })
    }

    fn call_at<R: Rpc>(&self, i: usize, name: &str, request: R) -> Result<R::Response, Status> {
        self.call_with(i, Path::new(&format!("h{i}/root.pem")), name, request)
    }

    /// Repeats a request until it succeeds, or fails in a way that shows that it has already taken effect.
    fn apply<R: Rpc>(&self, i: usize, request: &R, done: Code) -> Checked {
        self.eventually(Check::Progress, || match self.call_at(i, &self.hosts[i].address, request.clone()) {
            Err(status) if status.code() != done => Err(format!("h{i} fails a request: {status}")),
            _ => Ok(()),
        })
    }

    pub(super) fn call<R: Rpc>(&self, i: usize, request: &R) -> Checked<R::Response> {
        self.eventually(Check::Progress, || match self.call_at(i, &self.hosts[i].address, request.clone()) {
            Err(status) if status.code() == Code::ResourceExhausted => {
                Ok(Check::Alarm.fail(format!("h{i} rejects writes: {}", status.message())))
            }
            result => result.map(Ok).map_err(|status| format!("h{i} fails a request: {status}")),
        })?
    }

    pub(super) fn served(&self, i: usize) -> Checked<Served> {
        let response = self.call(i, &all_keys())?;
        let header = response.header.unwrap_or_default();
        let keys = response.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect();
        Ok(Served { cluster_id: header.cluster_id, revision: header.revision, keys })
    }

    pub(super) fn accepts(&self, i: usize, pem: &Path) -> bool {
        self.call_with(i, pem, &self.hosts[i].address, pb::StatusRequest::default()).is_ok()
    }

    pub(super) fn has_name(&self, i: usize, name: &str) -> Result<(), String> {
        let response = self.call_at(i, name, pb::StatusRequest::default());
        response.map(drop).map_err(|status| format!("h{i} is not valid for {name}: {}", status.message()))
    }

    /// Every member has exactly the live history and all its names, and rejects what was revoked.
    pub(super) fn check_served(&self) -> Checked {
        let Some(live) = self.live else { return Ok(()) };
        let history = &self.histories[live];
        for i in self.members(live) {
            let served = self.served(i)?;
            if served.cluster_id != history.cluster_id {
                return Check::Data.fail(format!("h{i} belongs to another cluster"));
            }
            if let Err(wrong) = history.state_with(&served.keys, history.revision()) {
                return Check::Data.fail(format!("h{i} {wrong}"));
            }
            for name in &self.hosts[i].names {
                self.eventually(Check::Credentials, || self.has_name(i, name))?;
            }
            if let Some(pem) = self.revoked.iter().find(|pem| self.accepts(i, pem)) {
                return Check::Credentials.fail(format!("h{i} accepts the revoked {}", pem.display()));
            }
        }
        Ok(())
    }

    /// A member that reaches a quorum.
    pub(super) fn contact(&self, id: HistoryId) -> usize {
        let mut running = self.members(id).into_iter().filter(|i| self.hosts[*i].process.is_some());
        running.next().expect("requests go only to a history that is running")
    }

    /// Every second key gets a lease, so that backups have leases to record.
    pub(super) fn write(&mut self, id: HistoryId, count: u64) -> Checked {
        let i = self.contact(id);
        for _ in 0..count {
            let key = self.unique("k");
            let grant = pb::LeaseGrantRequest { ttl: LEASE_TTL, id: 0 };
            let lease = if self.serial.is_multiple_of(2) { self.call(i, &grant)?.id } else { 0 };
            let put = pb::PutRequest { key: key.clone().into(), lease, ..Default::default() };
            let revision = self.call(i, &put)?.header.map_or(0, |header| header.revision);
            self.histories[id].writes.push(Write { key, revision, acknowledged: Instant::now() });
        }
        Ok(())
    }

    /// What an application writes into an empty cluster. These keys are the same in every history.
    pub(super) fn write_defaults(&self, i: usize) -> Checked {
        let put = |nth| pb::PutRequest { key: format!("default{nth}").into(), ..Default::default() };
        (0..8).try_for_each(|nth| self.call(i, &put(nth)).map(drop))
    }

    pub(super) fn outgrow_small_quota(&self, i: usize) -> Checked {
        let value = vec![b'x'; SMALL_QUOTA * 5 / 4].into();
        self.call(i, &pb::PutRequest { key: "ballast".into(), value, ..Default::default() }).map(drop)
    }

    pub(super) fn compact(&mut self, id: HistoryId) -> Checked {
        self.histories[id].compacted = self.histories[id].revision();
        let request = pb::CompactionRequest { revision: self.histories[id].revision(), physical: true };
        self.apply(self.contact(id), &request, Code::OutOfRange)
    }

    /// Adds a user, or else deletes it or changes its password.
    pub(super) fn change_user(&mut self, id: HistoryId, seed: u64) -> Checked {
        let name = OTHER_USERS[seed as usize % OTHER_USERS.len()];
        let mut users = self.histories[id].current_users().clone();
        if (seed / 2).is_multiple_of(2) && users.remove(name).is_some() {
            let request = pb::AuthUserDeleteRequest { name: name.into() };
            self.apply(self.contact(id), &request, Code::FailedPrecondition)?;
            self.histories[id].users.push((Instant::now(), users));
            return Ok(());
        }
        self.set_password(id, name)
    }

    /// Creates the user as an administrator if it does not exist.
    pub(super) fn set_password(&mut self, id: HistoryId, user: &str) -> Checked {
        let (i, name, password) = (self.contact(id), user.to_owned(), self.unique("secret"));
        let mut users = self.histories[id].current_users().clone();
        if users.insert(name.clone(), password.clone()).is_some() {
            self.call(i, &pb::AuthUserChangePasswordRequest { name, password, ..Default::default() })?;
        } else {
            let request = pb::AuthUserAddRequest { name, password, ..Default::default() };
            self.apply(i, &request, Code::FailedPrecondition)?;
            self.call(i, &pb::AuthUserGrantRoleRequest { user: user.into(), role: "root".into() })?;
        }
        self.histories[id].users.push((Instant::now(), users));
        Ok(())
    }

    /// Whether a member has exactly these users and passwords.
    pub(super) fn has_users(&self, i: usize, users: &Users) -> Checked<bool> {
        let listed = self.call(i, &pb::AuthUserListRequest {})?.users;
        if !listed.iter().filter(|name| *name != "root").eq(users.keys()) {
            return Ok(false);
        }
        for (name, password) in users.clone() {
            let login = pb::AuthenticateRequest { name, password };
            let is_valid = self.eventually(Check::Progress, || {
                match self.call_at(i, &self.hosts[i].address, login.clone()) {
                    Err(status) if status.code() != Code::InvalidArgument => Err(status.to_string()),
                    result => Ok(result.is_ok()),
                }
            })?;
            if !is_valid {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
