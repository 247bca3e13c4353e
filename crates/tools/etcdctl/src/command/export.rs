//! `export`: prints keys as a document for `import`, or as YAML for `kubectl create`.

use api::mvccpb::KeyValue;
use cli::progress::Progress;
use cli::text::{counted, shown_key};
use cli::{Command, Exit, Flag, Invocation, Outcome, err};
use kubernetes::ManagedFields;

use super::backup::flags::is_json;
use super::backup::s3;
use super::data::decode::{self, NotDecoded};
use super::data::output::{DOCUMENT_END, Output, document_start};
use super::data::{self, Origin, Remote, repository};
use crate::global::{Session, block_on};

pub(super) static COMMAND: Command = Command {
    name: "export",
    usage: "{--prefix PREFIX | --all-keys} [options]",
    short: "Prints keys of a cluster, snapshot or backup",
    long: "Prints keys with their values and lease IDs, all at one revision, as JSON for
etcdctl import. If it fails, the document stays unclosed and cannot be imported.

With --decode, it prints Kubernetes objects as YAML for kubectl create instead.
It removes their references to UIDs, because created objects get new ones. It
names each object that cannot be created that way, and then exits with 1.",
    examples: "  # Copy a prefix to another cluster
  etcdctl export --prefix /app/ > app.json
  etcdctl import app.json --endpoints other:2379

  # Get deleted keys back from a snapshot
  etcdctl export --prefix /app/ --snapshot nightly.db > app.json
  etcdctl import app.json

  # Get deleted Kubernetes objects back from a snapshot
  etcdctl export --prefix /registry/configmaps/shop/ --snapshot nightly.db \\
    --decode | kubectl create -f -",
    group: super::KEYS,
    is_new: true,
    flags: &[
        data::ALL_KEYS,
        data::BACKUP,
        Flag::switch("decode", "print Kubernetes objects as YAML"),
        data::FILE,
        repository::IDENTITY,
        data::PREFIX,
        data::REV,
        decode::SHOW_MANAGED_FIELDS,
        data::SKIP_HASH_CHECK,
        data::SNAPSHOT,
        data::TIME,
        repository::TIMELINE,
        s3::INSTANCE_CREDENTIALS,
        s3::ADDRESSING_STYLE,
        s3::CACERT,
        s3::ENDPOINT,
        s3::REGION,
    ],
    run: Some(run),
    ..Command::EMPTY
};

fn run(invocation: &Invocation) -> Outcome {
    let (prefix, fields) = (data::prefix(invocation)?, decode::managed_fields(invocation)?);
    let session = Session::open(invocation)?;
    if is_json(&session.invocation, "export")? && fields.is_some() {
        return Err(Exit::arguments("export --decode prints only YAML; for JSON, use get --decode -w json"));
    }
    let loaded = Origin::parse(invocation, data::SOURCE)?.load(invocation, &prefix)?;
    let (mut output, mut undecoded) = (Output::new(Progress::counting("exporting", "keys")), 0);
    let outcome = block_on(async {
        let remote = Remote::new(&session);
        let source = loaded.source(&remote, &prefix).await?;
        let mut keys = source.keys();
        let mut next = keys.next_key().await?;
        if next.is_none() {
            return Err(Exit::error(format!("there are no keys {}; see etcdctl ls", data::scope(&prefix))));
        }
        if let Some(total) = keys.total() {
            output.progress.of(total);
        }
        if fields.is_none() {
            output.write(document_start(source.revision(), "kvs"))?;
        }
        while let Some(kv) = next {
            output.progress.add(1);
            match fields {
                None => output.item(&keyspace::export::entry(&kv))?,
                Some(fields) => undecoded += usize::from(!write_object(&mut output, &kv, fields)?),
            }
            next = keys.next_key().await?;
        }
        output.write(if fields.is_none() { DOCUMENT_END } else { "" })
    });
    outcome.and(output.flush())?;
    if undecoded > 0 {
        let keys = counted(undecoded, "key");
        return Err(Exit::error(format!(
            "the output lacks all or part of {keys}, as listed above. To put keys back exactly as they were stored, \
             export them without --decode, and use etcdctl import. Import owners before the objects that they own, and \
             claims before their volumes, or Kubernetes deletes those"
        )));
    }
    Ok(())
}

/// Returns whether the object is complete.
fn write_object(output: &mut Output, kv: &KeyValue, fields: ManagedFields) -> Result<bool, Exit> {
    let key = shown_key(&kv.key);
    let decoded = decode::object(&kv.value, fields)
        .and_then(|object| object.for_creation().map_err(NotDecoded::NotCreatable))
        .and_then(|object| Ok((object.yaml().map_err(NotDecoded::Invalid)?, object.unknown.is_empty())));
    let problem = match decoded {
        Ok((yaml, is_complete)) => {
            output.write(format!("---\n# {key}\n{yaml}"))?;
            if is_complete {
                return Ok(true);
            }
            "has unknown fields, which are left out".to_owned()
        }
        Err(cause) => format!("is left out: {cause}"),
    };
    output.flush()?;
    err(&format!("{key} {problem}\n"));
    Ok(false)
}
