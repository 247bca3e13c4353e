//! The member list that clients get: the proxies registered under the same prefix, or else this proxy.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use api::etcdserverpb::{Member, MemberListResponse, PutRequest, RangeRequest, WatchCreateRequest};
use api::mvccpb::event::EventType;
use bytes::Bytes;
use client::{Context, Error, Session, Watch, WatchOptions};
use serde_json::Value;

use super::Proxy;

/// Wait before trying again.
const RETRY_WAIT: Duration = Duration::from_secs(1);

/// The proxies that are registered under one prefix.
pub(super) struct Members {
    /// `--advertise-client-url`. If it is empty, clients get the members of the cluster instead.
    advertised: String,
    /// `--resolver-prefix`, and how many seconds a registration outlives its proxy.
    prefix: String,
    ttl_seconds: i64,
    host: String,
    registered: RefCell<BTreeMap<Bytes, Member>>,
}

fn member(name: &str, address: &str) -> Member {
    Member { name: name.into(), client_ur_ls: vec![address.into()], ..Default::default() }
}

/// What a registration says; `None` if it is malformed.
fn parse(value: &[u8]) -> Option<Member> {
    let shown: Value = serde_json::from_slice(value).ok()?;
    let about: Value = serde_json::from_str(shown.get("Metadata")?.as_str()?).ok()?;
    let name = about.get("name").and_then(Value::as_str).unwrap_or_default();
    Some(member(name, shown.get("Addr")?.as_str()?))
}

impl Members {
    pub(super) fn new(advertised: &str, prefix: &str, ttl_seconds: i64) -> Members {
        let host =
            std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim_end().to_string();
        Members {
            advertised: advertised.into(),
            prefix: prefix.into(),
            ttl_seconds,
            host,
            registered: RefCell::default(),
        }
    }

    /// The member list for clients; `None` if they should get the members of the cluster.
    pub(super) fn list(&self) -> Option<MemberListResponse> {
        if self.advertised.is_empty() {
            return None;
        }
        let mut members: Vec<Member> = self.registered.borrow().values().cloned().collect();
        if members.is_empty() {
            members.push(member(&self.host, &self.advertised));
        }
        Some(MemberListResponse { header: None, members })
    }

    pub(super) fn registers(&self) -> bool {
        !self.prefix.is_empty()
    }

    /// The key and value of this proxy's registration.
    fn registration(&self) -> (Bytes, Bytes) {
        let about = Value::from(serde_json::json!({ "name": self.host }).to_string());
        let value =
            format!("{{\"Op\":0,\"Addr\":{},\"Metadata\":{about}}}", Value::from(self.advertised.as_str()));
        (format!("{}/{}", self.prefix, self.advertised).into(), value.into())
    }
}

/// Keeps this proxy registered.
pub(super) async fn register(proxy: Rc<Proxy>) {
    let (members, logger) = (&proxy.members, &proxy.logger);
    loop {
        match enroll(&proxy).await {
            Err(error) => logger.warn("failed to create a session", &[("error", error.to_string().into())]),
            Ok(session) => {
                let fields =
                    [("addr", (&members.advertised).into()), ("lease-ttl", members.ttl_seconds.into())];
                logger.info("registered session with lease", &fields);
                session.expired().await;
                logger.warn("session expired; possible network partition or server restart", &[]);
                logger.warn("creating a new session to rejoin", &[]);
            }
        }
        tokio::time::sleep(RETRY_WAIT).await;
    }
}

async fn enroll(proxy: &Proxy) -> Result<Session, Error> {
    let client = proxy.client();
    let session = Session::start(&client, proxy.members.ttl_seconds).await?;
    let (key, value) = proxy.members.registration();
    let put =
        PutRequest { key: proxy.namespace.key(&key), value, lease: session.lease(), ..Default::default() };
    match client.call(put, Context::none()).await {
        Ok(_) => Ok(session),
        Err(error) => {
            // There is an attempt each second, and each would leave a lease behind. The first error says more.
            drop(session.close().await);
            Err(error)
        }
    }
}

/// Keeps the list of registered proxies up to date.
pub(super) async fn follow(proxy: Rc<Proxy>) {
    loop {
        if let Err(error) = follow_once(&proxy).await {
            let fields = [("prefix", (&proxy.members.prefix).into()), ("error", error.to_string().into())];
            proxy.logger.warn("failed to establish endpoint watch", &fields);
        }
        tokio::time::sleep(RETRY_WAIT).await;
    }
}

async fn follow_once(proxy: &Proxy) -> Result<(), Error> {
    let client = proxy.client();
    let key = proxy.namespace.key(&format!("{}/", proxy.members.prefix).into());
    let range_end = Bytes::from(client::prefix_end(&key));
    let request = RangeRequest { key: key.clone(), range_end: range_end.clone(), ..Default::default() };
    let answer = client.call(request, Context::none()).await?;
    let known = answer.kvs.iter().filter_map(|kv| Some((kv.key.clone(), parse(&kv.value)?)));
    *proxy.members.registered.borrow_mut() = known.collect();
    let start_revision = answer.header.map_or(0, |header| header.revision) + 1;
    let create = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
    let mut watch = Watch::new(&client, WatchOptions { create });
    while let Some(answer) = watch.next().await? {
        if answer.canceled {
            return Err(Error::of_canceled(&answer));
        }
        let mut registered = proxy.members.registered.borrow_mut();
        for event in answer.events {
            let Some(kv) = event.kv else { continue };
            match parse(&kv.value).filter(|_| event.r#type == EventType::Put as i32) {
                Some(member) => drop(registered.insert(kv.key, member)),
                None => drop(registered.remove(&kv.key)),
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_lists_those_that_are_registered_else_itself() {
        let members = Members::new("127.0.0.1:5", "proxies", 5);
        let (key, value) = members.registration();
        assert_eq!(key, "proxies/127.0.0.1:5");
        assert!(
            value.starts_with(b"{\"Op\":0,\"Addr\":\"127.0.0.1:5\",\"Metadata\":\"{\\\"name\\\":\\\""),
            "{value:?}"
        );
        let own = parse(&value).unwrap();
        assert_eq!(members.list().unwrap().members, std::slice::from_ref(&own));
        members.registered.borrow_mut().insert(key, member("other", "a:1"));
        assert_eq!(members.list().unwrap().members, [member("other", "a:1")]);
        assert_eq!(Members::new("", "", 0).list(), None);
        assert_eq!(parse(b"{\"Addr\":\"a\"}"), None);
    }
}
