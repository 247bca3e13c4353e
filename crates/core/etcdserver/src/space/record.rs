//! `member/mainstay/quota-alarm`: the range of raft indexes during which the member's NOSPACE alarm was its own.
//!
//! The file is updated before each commit of the database while that alarm is active. It states a fact about committed
//! entries, so an old version of it is never wrong. It only stops covering the database's consistent index, as it does
//! when upstream etcd applies an entry. Without a file that covers that index, the alarm stays until it is disarmed.
//!
//! The format is one line: the member id in hexadecimal, both indexes, and the SHA-1 of the text before it.

use std::path::PathBuf;

use disk::{Disk, OpenMode};
use sha1::{Digest, Sha1};

use crate::Config;
use crate::bootstrap::DIR_MODE;

const NAME: &str = "quota-alarm";
const FILE_MODE: u32 = 0o600;

/// The member raised its own quota alarm at index `since`, and nothing has changed that up to index `until`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AlarmRecord {
    pub(super) member_id: u64,
    pub(super) since: u64,
    pub(super) until: u64,
}

fn directory(config: &Config) -> PathBuf {
    config.derived_dir()
}

impl AlarmRecord {
    /// Reads the file; `None` if it is missing or corrupt.
    pub fn load(disk: &dyn Disk, config: &Config) -> disk::Result<Option<AlarmRecord>> {
        let path = directory(config).join(NAME);
        if disk.metadata(&path)?.is_none() {
            return Ok(None);
        }
        let mut bytes = [0; 128];
        match disk.open(&path, OpenMode::Read, FILE_MODE)?.read_at(&mut bytes, 0) {
            // The next record could not be written into that block.
            Err(error) if error.is_unreadable() => disk.remove_file(&path).and(Err(error)),
            len => Ok(AlarmRecord::decode(&bytes[..len?])),
        }
    }

    /// Writes the file, or removes it if there is no record.
    pub fn store(record: Option<AlarmRecord>, disk: &dyn Disk, config: &Config) -> disk::Result<()> {
        let dir = directory(config);
        let path = dir.join(NAME);
        let exists = disk.metadata(&path)?.is_some();
        let Some(record) = record else { return if exists { disk.remove_file(&path) } else { Ok(()) } };
        if !exists {
            disk::create_dir_durable(disk, &dir, DIR_MODE)?;
        }
        // Every record has the same length and fits in one sector, so it is overwritten in place.
        let file = disk.open(&path, OpenMode::Create, FILE_MODE)?;
        file.write_all_at(record.encode().as_bytes(), 0)?;
        file.sync_data()?;
        if exists { Ok(()) } else { disk.sync_dir(&dir) }
    }

    fn encode(&self) -> String {
        let text = format!("{:016x} {:020} {:020}", self.member_id, self.since, self.until);
        let digest: String = Sha1::digest(&text).iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{text} {digest}\n")
    }

    fn decode(bytes: &[u8]) -> Option<AlarmRecord> {
        let mut fields = bytes.split(|byte| *byte == b' ');
        let mut number = |radix| u64::from_str_radix(std::str::from_utf8(fields.next()?).ok()?, radix).ok();
        let record = AlarmRecord { member_id: number(16)?, since: number(10)?, until: number(10)? };
        bytes.starts_with(record.encode().as_bytes()).then_some(record)
    }
}
