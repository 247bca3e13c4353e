//! Prints the log of a member in words, entry by entry.

use std::path::PathBuf;

use api::etcdserverpb as pb;
use api::etcdserverpb::request_op::Request as Operation;
use api::raftpb::{ConfChange, ConfChangeType, Entry, EntryType, HardState};
use api::walpb;
use cli::json::Writer;
use cli::{Exit, Outcome, out};
use etcdserver::apply::policy::{field, policy_of};
use etcdserver::apply::request::Envelope;
use gotext::quote;
use prost::Message;
use wal::decoder::{Decoder, Fault, Frame};
use wal::record::Kind;

use super::Output;
use datadir::target::failed;

/// Prints up to `limit` entries from index `from` on, and the other records between them.
pub(crate) fn entries(files: &[PathBuf], from: u64, limit: usize, output: Output) -> Outcome {
    let (mut crc, mut shown) = (0, 0);
    for (nth, file) in files.iter().enumerate() {
        let bytes = std::fs::read(file).map_err(|error| failed("read", file, &error))?;
        let mut decoder = Decoder::new(crc, bytes.len() as u64, nth + 1 == files.len());
        loop {
            let at = decoder.offset();
            let wrong = |fault| {
                let (Fault::Torn(what) | Fault::Corrupt(what)) = fault;
                Exit::error(format!("{} at byte {at}: {what}", file.display()))
            };
            let rest = &bytes[at as usize..];
            let Frame::Whole { record, len } = decoder.frame(rest).map_err(wrong)? else { break };
            let record = decoder.take(&rest[..len], record).map_err(wrong)?;
            let line =
                line(record.kind, record.data).map_err(|error| wrong(Fault::Corrupt(error.to_string())))?;
            let Some(line) = line.filter(|line| line.index.is_none_or(|index| index >= from)) else {
                continue;
            };
            shown += usize::from(line.index.is_some());
            out(if output == Output::Json { line.json } else { line.text } + "\n")?;
            if shown == limit {
                return Ok(());
            }
        }
        crc = decoder.crc();
    }
    Ok(())
}

/// A record in both output formats.
struct Line {
    /// The index, if it is an entry.
    index: Option<u64>,
    text: String,
    json: String,
}

/// `None` for a checksum record, which is not shown.
fn line(kind: Kind, data: &[u8]) -> Result<Option<Line>, prost::DecodeError> {
    let (mut object, mut index) = (Writer::object(), None);
    let text = match kind {
        Kind::Entry => {
            let entry = Entry::decode(data)?;
            let summary = of_entry(&entry);
            index = Some(entry.index());
            object.text("type", "entry").field("index", entry.index()).field("term", entry.term());
            object.text("summary", &summary);
            format!("entry {} term {}: {summary}", entry.index(), entry.term())
        }
        Kind::State => {
            let state = HardState::decode(data)?;
            let (term, vote, commit) = (state.term(), format!("{:x}", state.vote()), state.commit());
            object.text("type", "state").field("term", term).text("vote", &vote).field("commit", commit);
            format!("state: term {term}, vote {vote}, committed up to {commit}")
        }
        Kind::Snapshot => {
            let snapshot = walpb::Snapshot::decode(data)?;
            object.text("type", "snapshot").field("index", snapshot.index()).field("term", snapshot.term());
            format!("snapshot: index {}, term {}", snapshot.index(), snapshot.term())
        }
        Kind::Metadata => {
            let metadata = pb::Metadata::decode(data)?;
            let (member, cluster) =
                (format!("{:x}", metadata.node_id()), format!("{:x}", metadata.cluster_id()));
            object.text("type", "metadata").text("member_id", &member).text("cluster_id", &cluster);
            format!("member {member} of cluster {cluster}")
        }
        Kind::Crc => return Ok(None),
    };
    Ok(Some(Line { index, text, json: object.end() }))
}

fn of_entry(entry: &Entry) -> String {
    let data = entry.data.clone().unwrap_or_default();
    if entry.r#type.unwrap_or(0) == EntryType::EntryConfChange as i32 {
        let Ok(change) = ConfChange::decode(data) else {
            return "a change of members that cannot be read".into();
        };
        let what = match ConfChangeType::try_from(change.r#type.unwrap_or(0)) {
            Ok(ConfChangeType::ConfChangeAddNode) => "add or promote member",
            Ok(ConfChangeType::ConfChangeRemoveNode) => "remove member",
            Ok(ConfChangeType::ConfChangeUpdateNode) => "update member",
            Ok(ConfChangeType::ConfChangeAddLearnerNode) => "add learner",
            Err(_) => "change member",
        };
        let context = change.context.unwrap_or_default();
        return format!("{what} {:x} {}", change.node_id.unwrap_or(0), String::from_utf8_lossy(&context));
    }
    if data.is_empty() {
        return "nothing: a leader begins".into();
    }
    let Ok(request) = pb::InternalRaftRequest::decode(data) else {
        let kind =
            Envelope::parse(entry.data()).ok().map(|request| request.field).filter(|kind| *kind != field::V2);
        return match kind.and_then(policy_of) {
            Some(policy) => format!("{} request that cannot be displayed", policy.name),
            None => "a request of the v2 store".into(),
        };
    };
    let by = request.header.as_ref().map(|header| header.username.clone()).filter(|name| !name.is_empty());
    let by = by.map_or_else(String::new, |name| format!(" by {name}"));
    format!("{}{by}", of_request(&request))
}

fn of_request(request: &pb::InternalRaftRequest) -> String {
    if let Some(put) = &request.put {
        return of_put(put);
    }
    if let Some(delete) = &request.delete_range {
        return of_delete(delete);
    }
    if let Some(txn) = &request.txn {
        return of_txn(txn);
    }
    if let Some(compaction) = &request.compaction {
        return format!("compact up to {}", compaction.revision);
    }
    if let Some(grant) = &request.lease_grant {
        return format!("grant lease {:x} for {} s", grant.id, grant.ttl);
    }
    if let Some(revoke) = &request.lease_revoke {
        return format!("revoke lease {:x}", revoke.id);
    }
    if let Some(alarm) = &request.alarm {
        return format!("alarm: action {}, type {}, member {:x}", alarm.action, alarm.alarm, alarm.member_id);
    }
    if let Some(version) = &request.cluster_version_set {
        return format!("cluster version {}", version.ver);
    }
    if request.lease_checkpoint.is_some() {
        return "checkpoint of leases".into();
    }
    if request.cluster_member_attr_set.is_some() {
        return "a member publishes its name and URLs".into();
    }
    if request.authenticate.is_some() {
        return "login".into();
    }
    "a change of users, roles or versions".into()
}

fn of_put(put: &pb::PutRequest) -> String {
    let lease = if put.lease == 0 { String::new() } else { format!(", lease {:x}", put.lease) };
    format!("put {}, {} bytes{lease}", quote(&put.key), put.value.len())
}

fn of_delete(delete: &pb::DeleteRangeRequest) -> String {
    match delete.range_end.as_ref() {
        b"" => format!("delete {}", quote(&delete.key)),
        end => format!("delete from {} to {}", quote(&delete.key), quote(end)),
    }
}

fn of_txn(txn: &pb::TxnRequest) -> String {
    let branch = |operations: &[pb::RequestOp]| {
        let words = operations.iter().map(|operation| match &operation.request {
            Some(Operation::RequestPut(put)) => of_put(put),
            Some(Operation::RequestDeleteRange(delete)) => of_delete(delete),
            Some(Operation::RequestRange(range)) => format!("get {}", quote(&range.key)),
            Some(Operation::RequestTxn(txn)) => format!("({})", of_txn(txn)),
            None => "nothing".into(),
        });
        words.collect::<Vec<_>>().join("; ")
    };
    let compares = txn.compare.iter().map(|compare| quote(&compare.key)).collect::<Vec<_>>().join(", ");
    let condition = if compares.is_empty() { String::new() } else { format!("if {compares} compare: ") };
    let otherwise =
        if txn.failure.is_empty() { String::new() } else { format!("; else {}", branch(&txn.failure)) };
    format!("txn: {condition}{}{otherwise}", branch(&txn.success))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The message was the inside of an error, with its name, brackets and quotes.
    #[test]
    fn damage_is_told_in_words() {
        let scratch = tempfile::tempdir().unwrap();
        let file = scratch.path().join("0.wal");
        std::fs::write(&file, [1; 64]).unwrap();
        let why = entries(std::slice::from_ref(&file), 0, 1, Output::Text).unwrap_err().message.unwrap();
        assert!(why.starts_with(&format!("{} at byte 0: record length is ", file.display())), "{why}");
    }
}
