//! `make-mirror`: copies keys at one revision, then follows their changes.

use std::cell::{Cell, RefCell};
use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::Duration;

use api::ErrorCode;
use api::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, WatchCreateRequest, request_op,
};
use api::mvccpb::event::EventType;
use api::mvccpb::{Event, KeyValue};
use cli::progress::Progress;
use cli::text::counted;
use cli::{Command, Exit, Flag, Invocation, Kind, Outcome, err, out};
use client::{Client, Config, Context, Error, TlsSettings, Watch, WatchOptions};
use keyspace::cluster::{Cluster, Consistency, TXN_BYTES, is_too_large};
use keyspace::pager::Pager;
use keyspace::plan::batch_len;

use crate::global::{Session, block_on, credentials};

pub(super) static COMMAND: Command = Command {
    name: "make-mirror",
    usage: "[options] <destination>",
    short: "Copies keys to another cluster and keeps the copy up to date",
    group: super::UTILITY,
    flags: &[
        Flag::text("dest-cacert", "", "CA bundle used to verify the destination's certificate"),
        Flag::text("dest-cert", "", "TLS client certificate file for the destination"),
        Flag::new(Kind::Bool, "dest-insecure-transport", "true", "connect to the destination without TLS"),
        Flag::text("dest-key", "", "private key file for --dest-cert"),
        Flag::text(
            "dest-password",
            "",
            "password for the destination (--dest-user is then only the user name)",
        ),
        Flag::text("dest-prefix", "", "prefix that replaces --prefix at the destination"),
        Flag::text("dest-user", "", "name[:password] for authentication at the destination"),
        Flag::new(
            Kind::Uint,
            "max-txn-ops",
            "128",
            "maximum number of operations per transaction at the destination",
        ),
        Flag::switch("no-dest-prefix", "remove the prefix from keys at the destination"),
        Flag::text("prefix", "", "prefix of the keys to copy"),
        Flag::int("rev", "revision to start from"),
    ],
    run: Some(run),
    ..Command::EMPTY
};

/// As upstream, the mirror waits for an unavailable cluster, whatever `--command-timeout` is.
const READ_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);
/// How often the number of copied keys is printed.
const REPORT: Duration = Duration::from_secs(30);

struct Mirror {
    source: Client,
    destination: Client,
    prefix: Vec<u8>,
    new_prefix: Vec<u8>,
    ops_max: usize,
    copied: Cell<u64>,
    /// Of the first copy.
    progress: RefCell<Progress>,
}

/// What a transaction of the first copy may hold. A server does not publish its limits, so rejections lower these.
struct BatchLimits {
    ops: usize,
    bytes: usize,
}

fn run(invocation: &Invocation) -> Outcome {
    let [destination] = &invocation.arguments[..] else {
        return Err(Exit::arguments("make-mirror takes one destination argument"));
    };
    let (new_prefix, no_prefix) = (invocation.text("dest-prefix"), invocation.switch("no-dest-prefix"));
    if no_prefix && !new_prefix.is_empty() {
        let text = "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one";
        return Err(Exit::arguments(text));
    }
    let prefix = invocation.text("prefix").as_bytes().to_vec();
    // The first revision is that of an empty store, so everything is copied as without a revision.
    let from = Some(invocation.int("rev")).filter(|revision| *revision > 1);
    let new_prefix = match new_prefix {
        // Upstream drops the prefix with --rev, so a resumed mirror overwrites unrelated keys (etcd issue 22421).
        "" if !no_prefix => prefix.clone(),
        new => new.as_bytes().to_vec(),
    };
    let ops_max = usize::try_from(invocation.uint("max-txn-ops")).unwrap_or(usize::MAX).max(1);
    // As in Go's etcdctl, the password of the destination is asked for first: scripts answer in that order.
    let login = credentials(invocation, "dest-user", "dest-password", "", "Destination Password: ")?;
    let session = Session::open(invocation)?;
    let config = Config {
        endpoints: vec![String::from_utf8_lossy(destination).into_owned()],
        tls: destination_tls(invocation),
        credentials: login,
        ..session.config.clone()
    };
    block_on(async {
        let mirror = Mirror {
            destination: session.connect(config).await?,
            source: session.client().await?,
            prefix,
            new_prefix,
            ops_max,
            copied: Cell::new(0),
            progress: RefCell::new(Progress::counting("copying", "keys")),
        };
        tokio::select! {
            result = mirror.run(from) => result.map_err(Exit::error),
            outcome = mirror.report() => outcome,
        }
    })
}

fn destination_tls(invocation: &Invocation) -> Option<TlsSettings> {
    // Unlike the flags for the source, these may be given without a value.
    let path = |name: &str| Some(invocation.text(name)).filter(|path| !path.is_empty()).map(PathBuf::from);
    let settings = TlsSettings {
        ca: path("dest-cacert"),
        cert: path("dest-cert"),
        key: path("dest-key"),
        ..TlsSettings::default()
    };
    let has_files = settings.ca.is_some() || settings.cert.is_some() || settings.key.is_some();
    let wanted = has_files || !invocation.switch("dest-insecure-transport");
    wanted.then_some(settings)
}

impl Mirror {
    async fn report(&self) -> Outcome {
        loop {
            tokio::time::sleep(REPORT).await;
            self.progress.borrow_mut().clear();
            out(format!("{}\n", self.copied.get()))?;
        }
    }

    fn renamed(&self, key: &[u8]) -> Vec<u8> {
        let rest = key.strip_prefix(&self.prefix[..]).unwrap_or(key);
        [&self.new_prefix[..], rest].concat()
    }

    /// Copies changes from a revision on, or else everything and then changes, until something fails.
    async fn run(&self, from: Option<i64>) -> Result<(), Error> {
        let from = match from {
            Some(revision) => revision,
            None => self.copy_all().await? + 1,
        };
        let (key, range_end) = client::prefix_range(&self.prefix);
        let create = WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            start_revision: from,
            ..Default::default()
        };
        let mut watch = Watch::new(&self.source, WatchOptions { create });
        while let Some(answer) = watch.next().await? {
            if answer.canceled {
                return Err(Error::of_canceled(&answer));
            }
            self.follow(answer.events).await?;
        }
        Ok(())
    }

    /// Copies all keys as of one revision, and returns that revision.
    async fn copy_all(&self) -> Result<i64, Error> {
        let (key, range_end) = client::prefix_range(&self.prefix);
        let source =
            Cluster { client: &self.source, timeout: READ_TIMEOUT, consistency: Consistency::Linearizable };
        let revision = source.revision(&key).await?;
        let mut pager = Pager::new(source, source.range(&key, &range_end, revision)).read_ahead();
        let mut limits = BatchLimits { ops: self.ops_max, bytes: TXN_BYTES };
        while let Some(page) = pager.next_page().await? {
            self.progress.borrow_mut().of(pager.total().unwrap_or(0));
            self.copy(page, &mut limits).await?;
        }
        self.progress.borrow_mut().clear();
        if std::io::stderr().is_terminal() {
            let keys = counted(self.copied.get() as usize, "key");
            err(&format!("Copied {keys} at revision {revision}. Following changes.\n"));
        }
        Ok(revision)
    }

    /// Writes keys in order. A rejected batch has no effect and is halved, so the copy stops at the same key, and with the
    /// same error, as one that puts each key separately.
    async fn copy(&self, page: Vec<KeyValue>, limits: &mut BatchLimits) -> Result<(), Error> {
        let size = |put: &PutRequest| put.key.len() + put.value.len();
        let put = |kv: KeyValue| PutRequest {
            key: self.renamed(&kv.key).into(),
            value: kv.value,
            ..Default::default()
        };
        let puts: Vec<PutRequest> = page.into_iter().map(put).collect();
        let mut rest = &puts[..];
        while !rest.is_empty() {
            let (batch, later) =
                rest.split_at(batch_len(rest.iter().take(limits.ops).map(size), limits.bytes));
            match self.put_all(batch).await {
                Ok(()) => {
                    rest = later;
                    self.copied.update(|copied| copied + batch.len() as u64);
                    self.progress.borrow_mut().add(batch.len() as u64);
                }
                Err(error) if batch.len() == 1 => return Err(error),
                Err(error) if is_too_large(&error) => {
                    limits.bytes = batch.iter().map(size).sum::<usize>() / 2;
                }
                Err(error) if error.is(ErrorCode::TooManyOps) || error.is(ErrorCode::PermissionDenied) => {
                    limits.ops = batch.len() / 2;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn put_all(&self, batch: &[PutRequest]) -> Result<(), Error> {
        // A value may be small enough for a put, but not for a transaction.
        if let [put] = batch {
            return self.destination.call(put.clone(), Context::none()).await.map(drop);
        }
        let operation = |put| RequestOp { request: Some(request_op::Request::RequestPut(put)) };
        let txn =
            TxnRequest { success: batch.iter().cloned().map(operation).collect(), ..Default::default() };
        self.destination.quiet().call(txn, Context::none()).await.map(drop)
    }

    /// Applies events at the destination. Events of one revision share a transaction, as far as `ops_max`
    /// allows.
    async fn follow(&self, events: Vec<Event>) -> Result<(), Error> {
        let mut ops: Vec<RequestOp> = Vec::new();
        let mut revision = 0;
        for event in events {
            let kv = event.kv.unwrap_or_default();
            if !ops.is_empty() && (kv.mod_revision != revision || ops.len() >= self.ops_max) {
                self.send(std::mem::take(&mut ops)).await?;
            }
            revision = kv.mod_revision;
            let key = self.renamed(&kv.key).into();
            let request = if event.r#type == EventType::Delete as i32 {
                request_op::Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() })
            } else {
                let put = PutRequest { key, value: kv.value, ..Default::default() };
                request_op::Request::RequestPut(put)
            };
            ops.push(RequestOp { request: Some(request) });
        }
        if ops.is_empty() { Ok(()) } else { self.send(ops).await }
    }

    async fn send(&self, success: Vec<RequestOp>) -> Result<(), Error> {
        let count = success.len() as u64;
        let request = TxnRequest { success, ..Default::default() };
        self.destination.call(request, Context::none()).await?;
        self.copied.update(|copied| copied + count);
        Ok(())
    }
}
