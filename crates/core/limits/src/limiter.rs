//! Decides whether requests pass. All network threads share one [`Limiter`].
//!
//! Invariants:
//! - The size of a prefix is read while the ledger is locked. A write is released only after the store counts it, so
//!   it is always included in the size, in the ledger, or in both.
//! - A warn-only limit never changes which requests are rejected.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use usage::report::{ClientId, Limit};

use crate::error::Rejection;
use crate::growth::{Changes, DELETION_MARK_BYTES, OverRate, Request, Size, Store};
use crate::history::{History, Space};
use crate::ledger::{CallId, Ledger, Reservation};
use crate::rate::Buckets;
use crate::rules::{ClientRule, Rules, Unit};

/// The shortest time between two notices about one limit.
const NOTICE_INTERVAL: Duration = Duration::from_secs(10);
/// Kubernetes objects may grow by this much in one update, until their prefix exceeds its limit by a quarter or by as much.
const STATUS_UPDATE_BYTES: u64 = 32 << 10;

/// What a delayed request waits for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Allowance {
    /// The request rate of a client.
    Requests(ClientId),
    /// The rate at which a client creates watchers. It is separate, so that resuming them gets no request rejected.
    Watchers(ClientId),
    /// The rate at which the history of a prefix grows.
    History(Arc<[u8]>),
}

/// What must be paid with [`Limiter::pay`] before a request proceeds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Charge {
    /// Where it is taken from.
    pub allowance: Allowance,
    amount: u64,
}

/// The limits in force, and their state. Times are measured from any fixed moment.
#[derive(Default)]
pub struct Limiter {
    active: RwLock<Active>,
    ledger: Mutex<Ledger>,
    /// Seeded randomly, so that a client cannot choose a name that shares the bucket of another.
    hasher: RandomState,
    rejected: AtomicU64,
    warned: AtomicU64,
    delayed: AtomicU64,
    is_stale: AtomicBool,
}

#[derive(Default)]
struct Active {
    prefixes: Vec<PrefixLimits>,
    clients: Vec<ClientLimit>,
}

/// All limits on one prefix.
struct PrefixLimits {
    prefix: Arc<[u8]>,
    bounds: Vec<Bound>,
    history: Mutex<History>,
}

struct ClientLimit {
    rule: ClientRule,
    bound: Bound,
    buckets: Arc<Mutex<Buckets>>,
}

/// One number of the file.
struct Bound {
    name: String,
    unit: Unit,
    limit: u64,
    warn_only: bool,
    excess: Arc<Mutex<Excess>>,
}

/// The requests that have exceeded a bound.
#[derive(Default)]
struct Excess {
    total: u64,
    /// The part of `total` that notices have covered.
    noticed: u64,
    /// The first client since the last notice.
    client: Option<String>,
    next_notice: Duration,
}

/// A write that is about to be proposed.
pub struct Write<'a> {
    /// The call, for [`Limiter::release`].
    pub call: CallId,
    /// The request.
    pub request: Request<'a>,
    /// When its reservation expires if it is never released.
    pub expires: Duration,
}

/// Requests have exceeded a limit since the last notice about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// The name of the limit.
    pub name: String,
    /// What it measures.
    pub unit: &'static str,
    /// Its value.
    pub limit: u64,
    /// Whether the requests passed.
    pub warn_only: bool,
    /// How many there were.
    pub requests: u64,
    /// The client of the first one.
    pub client: String,
}

/// Counts since the member started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Totals {
    /// Requests that a limit has rejected.
    pub rejected: u64,
    /// How often a request has exceeded a warn-only limit.
    pub warned: u64,
    /// Requests that a limit has delayed.
    pub delayed: u64,
}

impl PrefixLimits {
    fn enforced(&self) -> Option<&Bound> {
        self.bounds.iter().find(|bound| !bound.warn_only)
    }
}

impl Active {
    fn enforced_for(&self, client: &ClientId) -> Option<&ClientLimit> {
        self.clients.iter().find(|limit| !limit.rule.warn_only && limit.rule.matches(client))
    }

    fn prefix(&self, prefix: &[u8]) -> Option<&PrefixLimits> {
        self.prefixes.iter().find(|limits| *limits.prefix == *prefix)
    }

    fn bounds(&self) -> impl Iterator<Item = &Bound> {
        let sizes = self.prefixes.iter().flat_map(|limits| &limits.bounds);
        sizes.chain(self.clients.iter().map(|limit| &limit.bound))
    }

    /// A bound that continues the counts of its predecessor.
    fn bound(&self, name: &str, unit: Unit, limit: u64, warn_only: bool) -> Bound {
        let previous = self.bounds().find(|bound| bound.name == name && bound.unit == unit);
        let excess = previous.map(|bound| bound.excess.clone()).unwrap_or_default();
        Bound { name: name.to_owned(), unit, limit, warn_only, excess }
    }

    fn successor(&self, rules: &Rules) -> Active {
        let mut next = Active::default();
        for rule in &rules.prefixes {
            let limits = [(Unit::Bytes, rule.max_bytes), (Unit::Keys, rule.max_keys)].into_iter();
            let bounds =
                limits.filter_map(|(unit, max)| Some(self.bound(&rule.name, unit, max?, rule.warn_only)));
            match next.prefixes.iter_mut().find(|known| *known.prefix == *rule.prefix) {
                Some(known) => known.bounds.extend(bounds),
                None => next.prefixes.push(PrefixLimits {
                    prefix: rule.prefix[..].into(),
                    bounds: bounds.collect(),
                    history: Mutex::default(),
                }),
            }
        }
        for rule in &rules.clients {
            let buckets = match self.clients.iter().find(|known| known.rule == *rule) {
                Some(unchanged) => unchanged.buckets.clone(),
                None => Arc::new(Mutex::new(Buckets::new(rule))),
            };
            let bound = self.bound(&rule.name, Unit::Rate, rule.per_second, rule.warn_only);
            next.clients.push(ClientLimit { rule: rule.clone(), bound, buckets });
        }
        next
    }
}

impl Bound {
    /// Whether a request that adds `growth`, and so brings the prefix to `after`, is beyond this bound.
    fn forbids(&self, request: Request<'_>, growth: Size, after: Size) -> bool {
        let excess = self.amount(after).saturating_sub(self.limit);
        let has_headroom = excess <= (self.limit / 4).max(STATUS_UPDATE_BYTES);
        let tolerated = if has_headroom { STATUS_UPDATE_BYTES.cast_signed() } else { DELETION_MARK_BYTES };
        self.amount(growth) > 0 && excess > 0 && !request.updates_object(growth, tolerated)
    }

    fn count_excess(&self, client: &dyn Fn() -> String) {
        let mut excess = self.excess.lock();
        excess.total += 1;
        excess.client.get_or_insert_with(client);
    }

    fn amount(&self, size: Size) -> u64 {
        u64::try_from(if self.unit == Unit::Keys { size.keys } else { size.bytes }).unwrap_or(0)
    }

    fn report(&self, used: Option<Size>) -> Limit {
        Limit {
            name: self.name.clone(),
            unit: self.unit.name().to_owned(),
            limit: self.limit,
            used: used.map(|size| self.amount(size)),
            warn_only: self.warn_only,
            exceeded: self.excess.lock().total,
        }
    }
}

impl Limiter {
    /// Replaces the limits. Writes in flight, counts, and the buckets of unchanged rules carry over.
    pub fn set_rules(&self, rules: &Rules) {
        let next = self.active.read().successor(rules);
        *self.active.write() = next;
    }

    /// Records whether the limits in force are those of the file.
    pub fn set_file_valid(&self, is_valid: bool) {
        self.is_stale.store(!is_valid, Relaxed);
    }

    /// What was last passed to [`Limiter::set_file_valid`].
    pub fn is_file_valid(&self) -> bool {
        !self.is_stale.load(Relaxed)
    }

    /// Counts a request toward the rate of its client. The first matching rule that is enforced applies, and so does
    /// every matching warn-only rule. A request that must wait instead of being rejected gets a charge.
    pub fn check_rate(
        &self,
        client: &ClientId,
        request: Request<'_>,
        store: &dyn Store,
        now: Duration,
    ) -> Result<Option<Charge>, Rejection> {
        let is_watcher = matches!(request, Request::Watcher);
        let (active, id) = (self.active.read(), self.hasher.hash_one((client, is_watcher)));
        let warning =
            active.clients.iter().filter(|limit| limit.rule.warn_only && limit.rule.matches(client));
        let applying = warning.chain(active.enforced_for(client));
        let mut exceeded: Vec<&Bound> =
            applying.filter(|limit| !limit.buckets.lock().take(id, now)).map(|limit| &limit.bound).collect();
        let verdict = if exceeded.is_empty() { OverRate::Pass } else { request.over_rate(store) };
        if verdict == OverRate::Pass {
            return Ok(None);
        }
        let delaying = exceeded.pop_if(|bound| verdict == OverRate::Delay && !bound.warn_only);
        self.record(&exceeded, &|| client.to_string())?;
        let allowance = if is_watcher { Allowance::Watchers } else { Allowance::Requests };
        Ok(delaying.map(|_| Charge { allowance: allowance(client.clone()), amount: 1 }))
    }

    /// What a write must pay for the history that it adds under limited prefixes.
    pub fn history_charges(&self, request: Request<'_>, store: &dyn Store, space: Space) -> Vec<Charge> {
        if space.rate().is_none() {
            return Vec::new();
        }
        let charge = |limits: &PrefixLimits| {
            let amount = limits.enforced().map_or(0, |_| request.history_bytes(&limits.prefix, store));
            (amount > 0).then(|| Charge { allowance: Allowance::History(limits.prefix.clone()), amount })
        };
        self.active.read().prefixes.iter().filter_map(charge).collect()
    }

    /// Pays a charge under the limits that are in force now. The error is the time after which to try again. Waiting costs
    /// nothing, so requests that are cancelled do not delay later ones.
    pub fn pay(&self, charge: &Charge, space: Space, now: Duration) -> Result<(), Duration> {
        let active = self.active.read();
        match &charge.allowance {
            Allowance::Requests(client) | Allowance::Watchers(client) => {
                let id = self.hasher.hash_one((client, matches!(charge.allowance, Allowance::Watchers(_))));
                active.enforced_for(client).map_or(Ok(()), |limit| limit.buckets.lock().borrow(id, now))
            }
            Allowance::History(prefix) => {
                let limits = active.prefix(prefix).filter(|limits| limits.enforced().is_some());
                limits.map_or(Ok(()), |limits| limits.history.lock().take(charge.amount, space, now))
            }
        }
    }

    /// Counts a request that waits for an allowance.
    pub fn count_delay(&self, allowance: &Allowance, client: &ClientId) {
        let active = self.active.read();
        let bound = match allowance {
            Allowance::Requests(_) | Allowance::Watchers(_) => {
                active.enforced_for(client).map(|limit| &limit.bound)
            }
            Allowance::History(prefix) => active.prefix(prefix).and_then(PrefixLimits::enforced),
        };
        if let Some(bound) = bound {
            bound.count_excess(&|| client.to_string());
        }
        self.delayed.fetch_add(1, Relaxed);
    }

    /// Checks a write against the limits of prefixes. If it passes, its growth is reserved until [`Limiter::release`].
    pub fn reserve(
        &self,
        write: &Write<'_>,
        store: &dyn Store,
        client: &dyn Fn() -> String,
    ) -> Result<(), Rejection> {
        let active = self.active.read();
        let is_limited = |key: &[u8]| active.prefixes.iter().any(|limits| key.starts_with(&limits.prefix));
        let changes = Changes::of(write.request, store, &is_limited);
        let growth = active.prefixes.iter().map(|limits| (limits, changes.gross(&limits.prefix)));
        let growing: Vec<(&PrefixLimits, Size)> = growth.filter(|(_, gross)| gross.grows()).collect();
        // A write that apply is going to deny must not take space from others.
        if growing.is_empty() || changes.is_forbidden {
            return Ok(());
        }
        let mut ledger = self.ledger.lock();
        let mut exceeded = Vec::new();
        for (PrefixLimits { prefix, bounds, .. }, _) in &growing {
            let net = changes.net(prefix, &|key| !ledger.is_credited(key));
            let after = store.used(prefix).unwrap_or_default() + ledger.reserved(prefix) + net;
            exceeded.extend(bounds.iter().filter(|bound| bound.forbids(write.request, net, after)));
        }
        self.record(&exceeded, client)?;
        let growth = growing.iter().map(|(limits, gross)| (limits.prefix.clone(), *gross)).collect();
        let credited = changes.freed_keys().map(<[u8]>::to_vec).collect();
        ledger.reserve(write.call, Reservation { growth, credited, expires: write.expires });
        Ok(())
    }

    /// Releases what these calls have reserved, because the store counts their writes or they have failed.
    pub fn release(&self, calls: impl IntoIterator<Item = CallId>) {
        let mut ledger = self.ledger.lock();
        calls.into_iter().for_each(|call| ledger.release(call));
    }

    /// Counts a request against the bounds that it exceeds, and rejects it if one of them is enforced.
    fn record(&self, exceeded: &[&Bound], client: &dyn Fn() -> String) -> Result<(), Rejection> {
        for bound in exceeded {
            bound.count_excess(client);
            self.warned.fetch_add(u64::from(bound.warn_only), Relaxed);
        }
        let Some(bound) = exceeded.iter().find(|bound| !bound.warn_only) else { return Ok(()) };
        self.rejected.fetch_add(1, Relaxed);
        Err(Rejection { name: bound.name.clone(), unit: bound.unit, limit: bound.limit })
    }

    /// Frees expired state, and returns the notices that are due. It must be called about once a second.
    pub fn maintain(&self, now: Duration) -> Vec<Notice> {
        let active = self.active.read();
        self.ledger.lock().expire(now);
        active.clients.iter().for_each(|limit| limit.buckets.lock().expire(now));
        let notice = |bound: &Bound| {
            let excess = &mut *bound.excess.lock();
            let client = excess.client.take_if(|_| excess.next_notice <= now)?;
            let requests = excess.total - std::mem::replace(&mut excess.noticed, excess.total);
            excess.next_notice = now + NOTICE_INTERVAL;
            let Bound { name, unit, limit, warn_only, .. } = bound;
            Some(Notice {
                name: name.clone(),
                unit: unit.name(),
                limit: *limit,
                warn_only: *warn_only,
                requests,
                client,
            })
        };
        active.bounds().filter_map(notice).collect()
    }

    /// The rows of the usage report. `used` is as [`Store::used`].
    pub fn report(&self, used: &dyn Fn(&[u8]) -> Option<Size>) -> Vec<Limit> {
        let active = self.active.read();
        let sizes = active.prefixes.iter().flat_map(|limits| {
            let used = used(&limits.prefix);
            limits.bounds.iter().map(move |bound| bound.report(used))
        });
        sizes.chain(active.clients.iter().map(|limit| limit.bound.report(None))).collect()
    }

    /// The counts for metrics.
    pub fn totals(&self) -> Totals {
        Totals {
            rejected: self.rejected.load(Relaxed),
            warned: self.warned.load(Relaxed),
            delayed: self.delayed.load(Relaxed),
        }
    }
}

#[cfg(test)]
mod tests;
