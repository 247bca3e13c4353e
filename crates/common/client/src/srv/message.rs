//! Encodes queries and decodes answers, as far as A, AAAA, SRV and PTR records need it (RFC 1035, 2782, 3596, 6891).
//!
//! Answers come from the network and may hold any bytes. Every length in them is checked, and the time for
//! reading one is limited by its size.

use std::net::{Ipv4Addr, Ipv6Addr};

use super::Srv;

/// Maximum length of an answer in a datagram, which the query announces. Longer datagrams may get lost on the
/// way.
pub(super) const DATAGRAM_MAX: usize = 1232;
/// Maximum length of a name, with its dots except the last one.
pub(super) const NAME_MAX: usize = 253;

const TYPE_A: u16 = 1;
const TYPE_PTR: u16 = 12;
const TYPE_AAAA: u16 = 28;
const TYPE_SRV: u16 = 33;
const TYPE_OPT: u16 = 41;
const CLASS_IN: u16 = 1;

/// Flags in the header.
const IS_ANSWER: u16 = 0x8000;
const AUTHORITATIVE: u16 = 0x0400;
const TRUNCATED: u16 = 0x0200;
const RECURSION_DESIRED: u16 = 0x0100;
const RECURSION_AVAILABLE: u16 = 0x0080;
const CODE: u16 = 0x000f;

const CODE_NAME_ERROR: u16 = 3;
/// Maximum number of compression pointers in one name.
const JUMPS_MAX: usize = 10;

/// What is wrong with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// It does not match the query, and may be forged.
    NotOurs,
    /// It has more than one question.
    Invalid,
    /// It cannot be parsed.
    Garbled,
    /// It has records of the wanted type that cannot be parsed.
    Torn,
    /// The name does not exist, or has no records of the wanted type.
    NoSuchHost,
    /// The server returned an error code.
    Misbehaving,
    /// The server is not responsible for the name and does not refer to another server.
    Lame,
}

impl Fault {
    /// Go's text for the error.
    pub(super) fn text(self) -> &'static str {
        match self {
            Fault::NotOurs | Fault::Invalid => "invalid DNS response",
            Fault::Garbled | Fault::Torn => "cannot unmarshal DNS message",
            Fault::NoSuchHost => "no such host",
            Fault::Misbehaving => "server misbehaving",
            Fault::Lame => "lame referral",
        }
    }
}

/// A type of records that can be asked for.
pub(super) trait Record: Sized {
    const TYPE: u16;

    /// Reads the data of one.
    fn read(reader: &mut Reader<'_>) -> Option<Self>;
}

impl Record for Ipv4Addr {
    const TYPE: u16 = TYPE_A;

    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        <[u8; 4]>::try_from(reader.take(4)?).ok().map(Self::from)
    }
}

impl Record for Ipv6Addr {
    const TYPE: u16 = TYPE_AAAA;

    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        <[u8; 16]>::try_from(reader.take(16)?).ok().map(Self::from)
    }
}

impl Record for Srv {
    const TYPE: u16 = TYPE_SRV;

    fn read(reader: &mut Reader<'_>) -> Option<Srv> {
        let (priority, weight, port) = (reader.u16()?, reader.u16()?, reader.u16()?);
        Some(Srv { target: reader.name()?, port, priority, weight })
    }
}

/// The name of an address, with a dot at its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Ptr(pub(super) String);

impl Record for Ptr {
    const TYPE: u16 = TYPE_PTR;

    fn read(reader: &mut Reader<'_>) -> Option<Ptr> {
        reader.name().map(Ptr)
    }
}

/// A message that answers the query.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Answer<R> {
    /// The answer was too long for the datagram and has been truncated.
    pub(super) truncated: bool,
    /// The records, or why there are none.
    pub(super) records: Result<Vec<R>, Fault>,
}

/// Encodes the query for the records of a fully qualified name.
pub(super) fn question<R: Record>(id: u16, name: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(name.len() + 32);
    for number in [id, RECURSION_DESIRED, 1, 0, 0, 1] {
        out.extend(number.to_be_bytes());
    }
    for label in name.split('.').filter(|label| !label.is_empty()) {
        // The caller has checked that no label is longer than 63 bytes.
        out.push(label.len() as u8);
        out.extend(label.as_bytes());
    }
    out.push(0);
    for number in [R::TYPE, CLASS_IN] {
        out.extend(number.to_be_bytes());
    }
    // An OPT record without a name announces the maximum length of the answer in its class field.
    out.push(0);
    for number in [TYPE_OPT, DATAGRAM_MAX as u16, 0, 0, 0] {
        out.extend(number.to_be_bytes());
    }
    out
}

/// Decodes a message that should be the answer to [`question`]`(id, name)`.
pub(super) fn read<R: Record>(message: &[u8], id: u16, name: &str) -> Result<Answer<R>, Fault> {
    let mut reader = Reader { message, at: 0 };
    let header = (|| {
        Some([reader.u16()?, reader.u16()?, reader.u16()?, reader.u16()?, reader.u16()?, reader.u16()?])
    })();
    let Some([its_id, flags, questions, answers, _, additional]) = header else { return Err(Fault::NotOurs) };
    if its_id != id || flags & IS_ANSWER == 0 || questions == 0 {
        return Err(Fault::NotOurs);
    }
    let asked = (|| Some((reader.name()?, reader.u16()?, reader.u16()?)))();
    let is_ours = asked.is_some_and(|(asked, kind, class)| {
        asked.eq_ignore_ascii_case(name) && (kind, class) == (R::TYPE, CLASS_IN)
    });
    if !is_ours {
        return Err(Fault::NotOurs);
    }
    if questions > 1 {
        return Err(Fault::Invalid);
    }
    let records = match flags & CODE {
        CODE_NAME_ERROR => Err(Fault::NoSuchHost),
        0 if flags & (AUTHORITATIVE | RECURSION_AVAILABLE) == 0 && answers == 0 && additional == 0 => {
            Err(Fault::Lame)
        }
        0 => reader.records(answers),
        _ => Err(Fault::Misbehaving),
    };
    Ok(Answer { truncated: flags & TRUNCATED != 0, records })
}

pub(super) struct Reader<'a> {
    message: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let taken = self.message.get(self.at..self.at.checked_add(count)?)?;
        self.at += count;
        Some(taken)
    }

    fn u16(&mut self) -> Option<u16> {
        let bytes = self.take(2)?;
        Some(u16::from_be_bytes([bytes[0], bytes[1]]))
    }

    /// Reads a name, with a dot after each label. Invalid UTF-8 is replaced by a character that no host name
    /// may contain.
    fn name(&mut self) -> Option<String> {
        let (mut name, mut after, mut jumps) = (String::new(), None, 0);
        loop {
            let length = usize::from(self.take(1)?[0]);
            match length & 0xc0 {
                0 if length == 0 => break,
                0 => {
                    let label = self.take(length)?;
                    if label.contains(&b'.') || name.len() + length > NAME_MAX + 1 {
                        return None;
                    }
                    name.push_str(&String::from_utf8_lossy(label));
                    name.push('.');
                }
                0xc0 => {
                    let low = usize::from(self.take(1)?[0]);
                    after.get_or_insert(self.at);
                    self.at = (length & 0x3f) << 8 | low;
                    jumps += 1;
                    if jumps > JUMPS_MAX {
                        return None;
                    }
                }
                _ => return None,
            }
        }
        if let Some(after) = after {
            self.at = after;
        }
        Some(if name.is_empty() { ".".into() } else { name })
    }

    /// Reads the next `count` records and returns those of the wanted type.
    fn records<R: Record>(&mut self, count: u16) -> Result<Vec<R>, Fault> {
        let (mut records, mut fault) = (Vec::new(), Fault::Garbled);
        for _ in 0..count {
            let (kind, length) = self.head().ok_or(fault)?;
            if kind == R::TYPE {
                fault = Fault::Torn;
            }
            let end = self.at.checked_add(length).filter(|end| *end <= self.message.len()).ok_or(fault)?;
            if kind == R::TYPE {
                records.push(R::read(self).filter(|_| self.at <= end).ok_or(fault)?);
            }
            self.at = end;
        }
        if records.is_empty() { Err(Fault::NoSuchHost) } else { Ok(records) }
    }

    /// Reads the head of a record, and returns its type and length.
    fn head(&mut self) -> Option<(u16, usize)> {
        self.name()?;
        let kind = self.u16()?;
        // Class and time to live.
        self.take(6)?;
        Some((kind, usize::from(self.u16()?)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NAME: &str = "_e._tcp.x.test.";

    fn question(id: u16, name: &str) -> Vec<u8> {
        super::question::<Srv>(id, name)
    }

    fn read(message: &[u8], id: u16, name: &str) -> Result<Answer<Srv>, Fault> {
        super::read(message, id, name)
    }

    /// An answer to the query with these flags, and with `count` records in `body`.
    fn answer(flags: u16, count: u16, body: &[u8]) -> Vec<u8> {
        let mut out = question(7, NAME);
        out.truncate(out.len() - 11);
        out[2..4].copy_from_slice(&(IS_ANSWER | flags).to_be_bytes());
        out[6..8].copy_from_slice(&count.to_be_bytes());
        out[10..12].copy_from_slice(&0u16.to_be_bytes());
        out.extend(body);
        out
    }

    /// A record for the name in the query.
    fn record(kind: u16, data: &[u8]) -> Vec<u8> {
        let mut out = vec![0xc0, 12];
        out.extend(kind.to_be_bytes());
        out.extend([0, 1, 0, 0, 0, 60]);
        out.extend((data.len() as u16).to_be_bytes());
        out.extend(data);
        out
    }

    #[test]
    fn records_are_read_with_compressed_names() {
        // The target is `h` in the domain `x.test.`, as a pointer into the name in the query.
        let at = 12 + 3 + 5;
        let srv = record(TYPE_SRV, &[0, 10, 0, 5, 0x09, 0x4c, 1, b'h', 0xc0, at]);
        let other = record(16, b"\x03abc");
        let body = [other, srv].concat();
        let read = read(&answer(AUTHORITATIVE, 2, &body), 7, "_E._tcp.X.test.").unwrap();
        let record = Srv { target: "h.x.test.".into(), port: 2380, priority: 10, weight: 5 };
        assert_eq!(read, Answer { truncated: false, records: Ok(vec![record]) });
    }

    #[test]
    fn answers_to_other_queries_are_recognised() {
        let good = answer(0, 0, &[]);
        assert_eq!(read(&good, 8, NAME), Err(Fault::NotOurs));
        assert_eq!(read(&good, 7, "_f._tcp.x.test."), Err(Fault::NotOurs));
        assert_eq!(read(&good[..5], 7, NAME), Err(Fault::NotOurs));
        assert_eq!(read(&question(7, NAME), 7, NAME), Err(Fault::NotOurs));
        let mut two = good.clone();
        two[5] = 2;
        assert_eq!(read(&two, 7, NAME), Err(Fault::Invalid));
    }

    #[test]
    fn response_codes_are_interpreted_as_by_go() {
        let says =
            |flags: u16, count: u16, body: &[u8]| read(&answer(flags, count, body), 7, NAME).unwrap().records;
        assert_eq!(says(0, 0, &[]), Err(Fault::Lame));
        assert_eq!(says(RECURSION_AVAILABLE, 0, &[]), Err(Fault::NoSuchHost));
        assert_eq!(says(CODE_NAME_ERROR, 0, &[]), Err(Fault::NoSuchHost));
        assert_eq!(says(2, 0, &[]), Err(Fault::Misbehaving));
        assert_eq!(says(AUTHORITATIVE, 1, &record(TYPE_SRV, &[0; 6])), Err(Fault::Torn));
        assert_eq!(says(AUTHORITATIVE, 1, &record(TYPE_SRV, &[0; 5])), Err(Fault::Torn));
        assert_eq!(says(AUTHORITATIVE, 9, &record(16, &[])), Err(Fault::Garbled));
        assert!(read(&answer(TRUNCATED, 0, &[]), 7, NAME).unwrap().truncated);
    }

    #[test]
    fn names_with_pointer_loops_or_over_the_limit_are_refused() {
        let circle = record(TYPE_SRV, &[0, 0, 0, 0, 0, 0, 0xc0, 12 + 16 + 4 + 12 + 6]);
        assert_eq!(read(&answer(AUTHORITATIVE, 1, &circle), 7, NAME).unwrap().records, Err(Fault::Torn));
        let mut long = vec![0; 6];
        for _ in 0..5 {
            long.push(60);
            long.extend([b'a'; 60]);
        }
        long.push(0);
        assert_eq!(
            read(&answer(AUTHORITATIVE, 1, &record(TYPE_SRV, &long)), 7, NAME).unwrap().records,
            Err(Fault::Torn)
        );
    }

    proptest! {
        #![proptest_config(property::config(256))]
        #[test]
        fn no_bytes_do_harm(body in proptest::collection::vec(any::<u8>(), 0..600), flags in any::<u16>(), count in any::<u16>()) {
            // The bytes are tested alone, and after a valid header.
            let _any = read(&body, 7, NAME);
            let read = read(&answer(flags, count, &body), 7, NAME);
            prop_assert!(read.is_ok_and(|answer| answer.records.map_or(true, |records| !records.is_empty())));
        }
    }
}
