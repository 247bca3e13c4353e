//! Noisy clients: requests that are cheap to send and expensive to serve.
//!
//! They abandon their requests at the end of `--duration`. A client with a fixed amount of work reports either
//! `finished_s` or `unfinished`.

use std::rc::Rc;
use std::time::{Duration, Instant};

use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{self as pb, watch_request};
use api::methods::Method;
use tokio::task::JoinSet;

use super::kv::op;
use super::values::{Rng, Values};
use super::{Result, count};
use crate::h2::{INTERNAL, RpcError, Streaming};
use crate::opts::{Keys, Noise};
use crate::run::{Ctx, Done, clients};
use crate::wire;

/// How often each watched key has been written.
const VERSIONS: u64 = 10;
const LEASES_PER_TXN: u64 = 10;

pub(super) async fn run(ctx: &Rc<Ctx>, kind: Noise, keys: Keys, count: u64) -> Result<()> {
    let keys = Rc::new(keys);
    let schedule = ctx.start().await;
    let until =
        schedule.until.ok_or_else(|| RpcError::new(INTERNAL, "noise needs --duration, not --total"))?;
    let work = async {
        match kind {
            Noise::Sorted => repeat_range(ctx, sorted(&keys)).await,
            Noise::Filtered => repeat_range(ctx, filtered(&keys)).await,
            Noise::FullRanges => repeat_range(ctx, all_keys(&keys)).await,
            Noise::Watchers => watchers(ctx, &keys, count).await,
            Noise::LargePuts => large_puts(ctx, &keys, count).await,
            Noise::Txn => ctx.conn(0).await?.call(Method::KvTxn, &expensive_txn(&keys)).await.map(drop),
            Noise::StalledWatchers => stalled_watchers(ctx, &keys, count).await,
            Noise::WatchBurst => watch_burst(ctx, &keys, count).await,
            Noise::Delete => delete_all(ctx, &keys).await,
            Noise::GrantLeases => grant_leases(ctx, &keys, count).await,
            Noise::AwaitExpiry => await_expiry(ctx, &keys).await,
        }
    };
    // This only prepares a scenario, and takes as long as the server needs.
    if matches!(kind, Noise::GrantLeases) {
        return work.await;
    }
    let result = tokio::time::timeout_at(until.into(), work).await;
    if let Ok(Err(error)) = &result {
        ctx.error(error);
    }
    match (kind, result) {
        (Noise::Sorted | Noise::Filtered | Noise::FullRanges, _) => {}
        (_, Ok(Ok(()))) => ctx.rec.borrow_mut().bump("finished_s", schedule.start.elapsed().as_secs_f64()),
        (Noise::LargePuts, _) => {}
        _ => ctx.rec.borrow_mut().bump("unfinished", 1.0),
    }
    Ok(())
}

fn all_keys(keys: &Keys) -> pb::RangeRequest {
    let (key, range_end) = keys.range();
    pb::RangeRequest { key, range_end, ..Default::default() }
}

fn sorted(keys: &Keys) -> pb::RangeRequest {
    let (sort_order, sort_target) = (SortOrder::Descend as i32, SortTarget::Mod as i32);
    pb::RangeRequest { limit: 10, sort_order, sort_target, ..all_keys(keys) }
}

fn filtered(keys: &Keys) -> pb::RangeRequest {
    pb::RangeRequest { limit: 10, min_mod_revision: 1 << 40, ..all_keys(keys) }
}

/// Has the 128 operations that etcd allows by default. The put makes every member apply it.
fn expensive_txn(keys: &Keys) -> pb::TxnRequest {
    let ranges = [sorted(keys), filtered(keys), pb::RangeRequest { count_only: true, ..all_keys(keys) }];
    let put = Request::RequestPut(pb::PutRequest { key: "/txn".into(), ..Default::default() });
    let requests = [put].into_iter().chain(ranges.into_iter().cycle().take(127).map(Request::RequestRange));
    pb::TxnRequest { success: requests.map(op).collect(), ..Default::default() }
}

async fn repeat_range(ctx: &Rc<Ctx>, request: pb::RangeRequest) -> Result<()> {
    clients(ctx, |worker| {
        let (ctx, request) = (ctx.clone(), request.clone());
        async move || {
            let stream = ctx.conn(worker).await?.stream(Method::KvRange).await?;
            stream.send_last(&request);
            Done::of(0, 1, stream.discard().await?)
        }
    })
    .await;
    Ok(())
}

/// Runs `job` for each number below `count`, on `--clients` tasks. Stops at the first error.
async fn for_each<F>(ctx: &Ctx, count: u64, job: impl Fn(u64) -> F) -> Result<()>
where
    F: Future<Output = Result<()>> + 'static,
{
    let (mut tasks, mut numbers) = (JoinSet::new(), 0..count);
    loop {
        for number in numbers.by_ref().take(ctx.settings().clients - tasks.len()) {
            tasks.spawn_local(job(number));
        }
        match tasks.join_next().await {
            Some(result) => result.map_err(|error| RpcError::new(INTERNAL, error.to_string()))??,
            None => return Ok(()),
        }
    }
}

async fn large_puts(ctx: &Rc<Ctx>, keys: &Keys, count: u64) -> Result<()> {
    let (values, rng) = (Values::new(ctx.settings().seed, 1_000_000), Rng::new(ctx.settings().seed, 0));
    for_each(ctx, count, |number| {
        let value = values.get(&rng, 100_000 + rng.below(900_000) as usize);
        let request =
            pb::PutRequest { key: keys.key(number % keys.key_space_size), value, ..Default::default() };
        let ctx = ctx.clone();
        async move {
            let began = Instant::now();
            match ctx.conn(0).await?.call(Method::KvPut, &request).await {
                Ok(_) => ctx.record(0, began, Instant::now(), 1, request.value.len() as u64),
                Err(error) => ctx.error(&error),
            }
            Ok(())
        }
    })
    .await?;
    // Rejected puts must not look like fast ones.
    match ctx.rec.borrow().error_count() {
        0 => Ok(()),
        _ => Err(RpcError::new(INTERNAL, "some puts failed")),
    }
}

/// Each client has one stream with its share of the watchers, as after an outage.
async fn watchers(ctx: &Rc<Ctx>, keys: &Rc<Keys>, count: u64) -> Result<()> {
    let streams = ctx.settings().clients as u64;
    let share = count / streams;
    for_each(ctx, streams, |number| {
        let (ctx, keys) = (ctx.clone(), keys.clone());
        async move {
            let stream = ctx.conn(number as usize).await?.stream(Method::Watch).await?;
            for at in number * share..(number + 1) * share {
                let key = keys.key(at % keys.key_space_size);
                let create = pb::WatchCreateRequest { key, start_revision: 1, ..Default::default() };
                stream.send(&pb::WatchRequest {
                    request_union: Some(watch_request::RequestUnion::CreateRequest(create)),
                });
            }
            receive(&stream, share * VERSIONS).await
        }
    })
    .await
}

async fn delete_all(ctx: &Ctx, keys: &Keys) -> Result<()> {
    let (key, range_end) = keys.range();
    let request = pb::DeleteRangeRequest { key, range_end, ..Default::default() };
    ctx.conn(0).await?.call(Method::KvDeleteRange, &request).await.map(drop)
}

async fn put_all(ctx: &Rc<Ctx>, keys: &Keys, value_size: u64) -> Result<()> {
    for_each(ctx, keys.key_space_size, |number| {
        let (ctx, value) = (ctx.clone(), vec![0; value_size as usize].into());
        let request = pb::PutRequest { key: keys.key(number), value, ..Default::default() };
        async move { ctx.conn(0).await?.call(Method::KvPut, &request).await.map(drop) }
    })
    .await
}

/// Opens streams that each watch all keys. The first connection is left to the writer.
async fn watch_all(ctx: &Ctx, keys: &Keys, count: u64) -> Result<Vec<Streaming>> {
    let (key, range_end) = keys.range();
    let create = pb::WatchCreateRequest { key, range_end, ..Default::default() };
    let request =
        pb::WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
    let mut streams = Vec::new();
    for conn in (1..ctx.settings().conns).cycle().take(count as usize) {
        streams
            .push(ctx.conn(conn).await?.stream(Method::Watch).await.inspect(|stream| stream.send(&request))?);
    }
    if streams.is_empty() {
        return Err(RpcError::new(INTERNAL, "this noise needs --count, and --conns of at least 2"));
    }
    for stream in &streams {
        stream.next(|_| {}).await?;
    }
    Ok(streams)
}

async fn stalled_watchers(ctx: &Rc<Ctx>, keys: &Keys, count: u64) -> Result<()> {
    let _streams = watch_all(ctx, keys, count).await?;
    for conn in 1..ctx.settings().conns {
        ctx.conn(conn).await?.freeze();
    }
    put_all(ctx, keys, 100_000_000 / keys.key_space_size).await
}

/// Finishes when every stream has received all its events.
async fn watch_burst(ctx: &Rc<Ctx>, keys: &Keys, count: u64) -> Result<()> {
    let (mut readers, events) = (JoinSet::new(), 2 * keys.key_space_size);
    for stream in watch_all(ctx, keys, count).await? {
        readers.spawn_local(async move { receive(&stream, events).await });
    }
    put_all(ctx, keys, 8).await?;
    delete_all(ctx, keys).await?;
    readers.join_all().await.into_iter().collect()
}

async fn receive(stream: &Streaming, count: u64) -> Result<()> {
    let (mut events, mut canceled) = (0, false);
    while events < count {
        let take = |message: &[u8]| match wire::watch_response(message, |_| {}) {
            Ok(response) if !response.canceled => events += response.events,
            _ => canceled = true,
        };
        if !stream.next(take).await? || canceled {
            return Err(RpcError::new(INTERNAL, "watch canceled"));
        }
    }
    Ok(())
}

/// All leases must exist before the first expires, so a sample of long-lived ones estimates how long granting takes.
async fn grant_leases(ctx: &Rc<Ctx>, keys: &Rc<Keys>, count: u64) -> Result<()> {
    const SAMPLE_DIVISOR: u32 = 20;
    let began = Instant::now();
    let sample_keys = Rc::new(Keys { prefix: "/lease-sample/".into(), ..Keys::clone(keys) });
    let sample = count / u64::from(SAMPLE_DIVISOR);
    grant_until(ctx, &sample_keys, count..count + sample, began + Duration::from_secs(3600)).await?;
    let expiry = Instant::now() + began.elapsed() * SAMPLE_DIVISOR * 3 / 2 + Duration::from_secs(3);
    grant_until(ctx, keys, 0..count, expiry).await?;
    if Instant::now() > expiry {
        return Err(RpcError::new(INTERNAL, "leases expired before all were granted"));
    }
    tokio::time::sleep_until((expiry - Duration::from_millis(200)).into()).await;
    Ok(())
}

/// Grants leases with one key each, which expire within a second after `expiry`.
async fn grant_until(
    ctx: &Rc<Ctx>,
    keys: &Rc<Keys>,
    numbers: std::ops::Range<u64>,
    expiry: Instant,
) -> Result<()> {
    for_each(ctx, (numbers.end - numbers.start).div_ceil(LEASES_PER_TXN), |batch| {
        let (ctx, keys, first) = (ctx.clone(), keys.clone(), numbers.start + batch * LEASES_PER_TXN);
        let numbers = first..numbers.end.min(first + LEASES_PER_TXN);
        async move {
            let (conn, mut txn) = (ctx.conn(batch as usize).await?, pb::TxnRequest::default());
            for number in numbers {
                let (id, ttl) = (number as i64 + 1, (expiry - Instant::now()).as_secs() as i64 + 1);
                conn.call(Method::LeaseGrant, &pb::LeaseGrantRequest { ttl, id }).await?;
                let put = pb::PutRequest { key: keys.key(number), lease: id, ..Default::default() };
                txn.success.push(op(Request::RequestPut(put)));
            }
            conn.call(Method::KvTxn, &txn).await.map(drop)
        }
    })
    .await
}

async fn await_expiry(ctx: &Ctx, keys: &Keys) -> Result<()> {
    loop {
        let left = count(ctx, keys).await?;
        ctx.rec.borrow_mut().extra.insert("keys_left", left as f64);
        if left == 0 {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}
