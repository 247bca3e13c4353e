//! Compares a database that is being opened with its recorded checksums.
//!
//! A page that differs from its checksum is either corrupt or was rewritten without a record.
//! It is reported as corrupt only where a rewrite is ruled out:
//! 1. The database is in the last recorded state, or one transaction past it. A transaction never overwrites a page of the
//!    state before it, in bbolt either. After two or more, any page may have been reused.
//! 2. The differences are not those of another valid database that happens to have the same meta pages. There is
//!    no such database if the transaction id depends on the contents (`digest.rs`).
//!
//! Every other page is accepted as it is, and the checksums are then untrusted.

use std::collections::BTreeSet;

use disk::File;
use planted::Fault;

use super::format::{Record, StateId, Stored};
use super::table::{NONE, Table, checksum};
use super::{Rescan, RescanReason, digest};
use crate::alloc::Extent;
use crate::checkpoint::Epoch;
use crate::error::Result;
use crate::meta::{Found, Meta};
use crate::page::Pages;
use crate::walk::{Visitors, Walk};

/// Differing leaves and branches that are kept, to decide whether the file is another database.
const MISMATCHES_MAX: usize = 4096;

/// How the state of the database relates to the record that it is compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Relation {
    Same,
    /// The database is one transaction ahead.
    Next,
    Unknown,
}

/// A leaf or branch that differs from its recorded checksums, and the first page of it that does.
struct Mismatch {
    extent: Extent,
    page: u64,
}

/// The comparison, while the walk at opening passes over the live pages.
pub(crate) struct Audit {
    pub(super) stored: Stored,
    pub(super) state: StateId,
    relation: Relation,
    /// Whether the meta pages prove that the record is about this database.
    is_identified: bool,
    /// Index of the record that the pages are compared with.
    record: Option<usize>,
    expected: Vec<u32>,
    pub(super) table: Table,
    mismatches: Vec<Mismatch>,
    /// Live pages that have no recorded checksum, or another one.
    unverified: u64,
    /// Live pages that were not read, because the index checkpoint covers them.
    pub(super) skipped: u64,
}

impl Audit {
    pub(super) fn new(stored: Stored, file: &dyn File, found: &Found) -> Result<Audit> {
        let state = StateId {
            meta: found.meta.fingerprint(),
            previous_meta: found.other.map_or(0, |other| other.fingerprint()),
            previous_root: found.other.map_or(Ok(NONE), |other| root_checksum(file, &other))?,
        };
        let records = records_of(&stored);
        let (mut relation, record) = relate(records, &state);
        let mut expected = vec![NONE; found.meta.high_water as usize];
        let mut previous_root = NONE;
        let known = record.map_or(&[][..], |record| &records[..=record]);
        for (page, checksum) in known.iter().flat_map(|record| record.runs.iter()) {
            if let Some(entry) = expected.get_mut(page as usize) {
                *entry = checksum;
            }
            if found.other.is_some_and(|other| other.root == page) {
                previous_root = checksum;
            }
        }
        // If the record is one commit behind, its own state must come from a commit too, and not from the opening.
        let has_recorded_commit = records.windows(2).any(|pair| pair[0].state.meta != pair[1].state.meta);
        let is_identified =
            digest::identifies_contents(found) && (relation == Relation::Same || has_recorded_commit);
        if relation == Relation::Next && !is_identified && previous_root != state.previous_root {
            relation = Relation::Unknown;
        }
        if relation == Relation::Unknown && Fault::StaleChecksumsEnforced.is_on() {
            relation = Relation::Next;
        }
        let mut table = Table::default();
        table.grow(found.meta.high_water);
        Ok(Audit {
            stored,
            state,
            relation,
            is_identified,
            record,
            expected,
            table,
            mismatches: Vec::new(),
            unverified: 0,
            skipped: 0,
        })
    }

    /// The epoch that the database is still in, as far as the pages visited so far show. There is none unless the
    /// recorded checksums are certain to describe every page that has one, and both meta pages are valid.
    pub(crate) fn recorded_epoch(&self) -> Option<Epoch> {
        let is_covered =
            self.relation != Relation::Unknown && self.state.previous_meta != 0 && self.mismatches.is_empty();
        self.compared()?.epoch.filter(|_| is_covered)
    }

    /// The recorded checksum of a page. A page that the last, unrecorded transaction wrote has none.
    pub(crate) fn expected(&self, page: u64) -> Option<u32> {
        self.expected.get(page as usize).copied().filter(|checksum| *checksum != NONE)
    }

    /// Takes over the recorded checksums of a leaf without reading it. Its first reader verifies it.
    pub(crate) fn skip(&mut self, extent: Extent) {
        for page in extent.start..extent.end() {
            self.table.set(page, self.expected[page as usize]);
        }
        self.skipped += extent.pages;
    }

    /// Computes and compares the checksums of one live leaf, branch or free list.
    pub(crate) fn visit(&mut self, pages: &Pages, extent: Extent) -> Result<()> {
        let bytes = pages.bytes(pages.offset(extent.start), pages.offset(extent.pages) as usize)?;
        self.table.compute(extent.start, bytes, pages.page_size);
        self.table.set_verified(extent.start);
        let mut mismatch = None;
        for page in extent.start..extent.end() {
            let expected = self.expected[page as usize];
            if self.table.get(page) != expected {
                self.unverified += 1;
                mismatch = mismatch.or((expected != NONE).then_some(Mismatch { extent, page }));
            }
        }
        if self.relation != Relation::Unknown && self.mismatches.len() < MISMATCHES_MAX {
            self.mismatches.extend(mismatch);
        }
        Ok(())
    }

    /// The verdict, once all live pages have been visited: an error, or what was accepted without a checksum.
    pub(super) fn conclude(&self, pages: &Pages, found: &Found) -> Result<Option<Rescan>> {
        if let Some(first) = self.mismatches.first()
            && (self.is_identified || self.skipped > 0 || !self.is_other_database(pages, found)?)
            && !Fault::ChecksumsIgnored.is_on()
        {
            return Err(pages.checksum_mismatch(first.page));
        }
        let is_verified = self.unverified == 0 && self.compared().is_some_and(|record| record.is_trusted);
        if is_verified || found.meta.is_initial() || Fault::RescanTrusted.is_on() {
            self.table.trust();
        }
        let reason = match self.stored {
            Stored::Missing => RescanReason::Missing,
            Stored::Invalid => RescanReason::Invalid,
            Stored::Valid(_) => RescanReason::Stale,
        };
        let is_rescanned = self.unverified > 0 && !found.meta.is_initial();
        Ok(is_rescanned.then_some(Rescan { reason, pages: self.unverified }))
    }

    fn compared(&self) -> Option<&Record> {
        self.record.map(|record| &records_of(&self.stored)[record])
    }

    /// With consecutive transaction ids, members often arrive at the same meta pages, and one's database may be copied
    /// over another's. Such a file is entirely valid, and a page that refers to others differs together with at least
    /// one more. Corruption hardly ever looks like that, except for a lost write, which leaves pages that this writer
    /// has recorded before.
    fn is_other_database(&self, pages: &Pages, found: &Found) -> Result<bool> {
        let mut has_other_parent = false;
        for Mismatch { extent, .. } in &self.mismatches {
            let Ok(page) = pages.page(extent.start) else { continue };
            let is_parent = !page.is_leaf() || extent.start == found.meta.root;
            has_other_parent |= is_parent && page.is_padded_with_zeros()?;
        }
        let has_other_past = self.relation == Relation::Same
            && found.other.is_some_and(|other| other.root != found.meta.root)
            && self.compared().is_some_and(|record| record.state.previous_root != self.state.previous_root);
        if !has_other_parent || !(has_other_past || self.mismatches.len() > 1) {
            return Ok(false);
        }
        let mut unrecorded: BTreeSet<(u64, u32)> =
            self.mismatches.iter().map(|mismatch| (mismatch.page, self.table.get(mismatch.page))).collect();
        for entry in records_of(&self.stored).iter().flat_map(|record| record.runs.iter()) {
            unrecorded.remove(&entry);
        }
        if unrecorded.is_empty() && !has_other_past {
            return Ok(false);
        }
        Ok(Walk::run(pages, &found.meta, None, true, Visitors::default())?.violations.is_empty())
    }
}

fn records_of(stored: &Stored) -> &[Record] {
    match stored {
        Stored::Valid(contents) => &contents.records,
        Stored::Missing | Stored::Invalid => &[],
    }
}

/// Chooses the record to compare with. An earlier one is enforced only if the newest meta page is corrupt. Otherwise
/// the file is an older copy, or a new one: a database that is rebuilt goes through the first transaction ids again.
fn relate(records: &[Record], state: &StateId) -> (Relation, Option<usize>) {
    let Some(last) = records.len().checked_sub(1) else { return (Relation::Unknown, None) };
    let Some(index) = records.iter().rposition(|record| record.state.meta == state.meta) else {
        let is_next = records[last].state.meta == state.previous_meta;
        return (if is_next { Relation::Next } else { Relation::Unknown }, Some(last));
    };
    let is_same = if state.previous_meta == 0 {
        records[last].state.meta == state.meta || records[last].state.previous_meta == state.meta
    } else {
        index == last && state.previous_meta == records[last].state.previous_meta
    };
    (if is_same { Relation::Same } else { Relation::Unknown }, Some(index))
}

/// The checksum of the root page that `meta` names. That page is usually free, so it may be reused, cut off or
/// unreadable.
fn root_checksum(file: &dyn File, meta: &Meta) -> Result<u32> {
    if meta.fits(file.len()?).is_err() {
        return Ok(NONE);
    }
    let mut page = vec![0; meta.page_size as usize];
    match file.read_exact_at(&mut page, meta.root * u64::from(meta.page_size)) {
        Ok(()) => Ok(checksum(&page)),
        Err(error) if error.is_unreadable() => Ok(NONE),
        Err(error) => Err(error.into()),
    }
}
