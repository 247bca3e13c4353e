//! Reads and writes DER, as strictly as Go: a value is accepted only in its shortest encoding.

pub(crate) const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OBJECT_IDENTIFIER: u8 = 0x06;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;

/// Bytes that are still to be read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Der<'a>(pub(crate) &'a [u8]);

/// One value with its tag.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Value<'a> {
    pub(crate) tag: u8,
    pub(crate) contents: &'a [u8],
    /// The contents with their tag and length.
    pub(crate) whole: &'a [u8],
}

impl<'a> Der<'a> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The next value, whatever its tag.
    pub(crate) fn next(&mut self) -> Option<Value<'a>> {
        let (&tag, &first) = (self.0.first()?, self.0.get(1)?);
        // Certificates use no tags of more than one byte.
        if tag & 0x1f == 0x1f {
            return None;
        }
        let (header, length) = if first < 0x80 {
            (2, usize::from(first))
        } else {
            let count = usize::from(first & 0x7f);
            if !(1..=4).contains(&count) {
                return None;
            }
            let bytes = self.0.get(2..2 + count)?;
            let length = bytes.iter().fold(0_usize, |length, byte| length << 8 | usize::from(*byte));
            if length < 0x80 || bytes[0] == 0 {
                return None;
            }
            (2 + count, length)
        };
        let end = header.checked_add(length)?;
        let whole = self.0.get(..end)?;
        self.0 = &self.0[end..];
        Some(Value { tag, contents: &whole[header..], whole })
    }

    pub(crate) fn is_next(&self, tag: u8) -> bool {
        self.0.first() == Some(&tag)
    }

    /// Contents of the next value, which must have this tag.
    pub(crate) fn read(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.whole(tag).map(|value| value.contents)
    }

    /// The next value, which must have this tag.
    pub(crate) fn whole(&mut self, tag: u8) -> Option<Value<'a>> {
        if self.is_next(tag) { self.next() } else { None }
    }

    /// A value that may be absent, which gives `Some(None)`.
    #[expect(clippy::option_option, reason = "broken, absent and present are three things")]
    pub(crate) fn optional(&mut self, tag: u8) -> Option<Option<&'a [u8]>> {
        if self.is_next(tag) { self.read(tag).map(Some) } else { Some(None) }
    }

    /// The contents of a sequence.
    pub(crate) fn sequence(&mut self) -> Option<Der<'a>> {
        self.read(SEQUENCE).map(Der)
    }

    /// An integer of any size, as its bytes in two's complement.
    pub(crate) fn integer(&mut self, tag: u8) -> Option<&'a [u8]> {
        let bytes = self.read(tag)?;
        let is_padded = matches!(bytes, [0, next, ..] if next & 0x80 == 0)
            || matches!(bytes, [0xff, next, ..] if next & 0x80 != 0);
        (!bytes.is_empty() && !is_padded).then_some(bytes)
    }

    /// An integer above zero, without leading zeros.
    pub(crate) fn positive(&mut self) -> Option<&'a [u8]> {
        let bytes = self.integer(INTEGER)?;
        let trimmed = bytes.strip_prefix(&[0]).unwrap_or(bytes);
        (bytes[0] & 0x80 == 0 && !trimmed.is_empty()).then_some(trimmed)
    }

    /// An integer of up to 64 bits.
    pub(crate) fn small(&mut self, tag: u8) -> Option<i64> {
        let bytes = self.integer(tag)?;
        let sign = if bytes[0] & 0x80 == 0 { 0 } else { -1 };
        (bytes.len() <= 8).then(|| bytes.iter().fold(sign, |number, byte| number << 8 | i64::from(*byte)))
    }

    pub(crate) fn boolean(&mut self) -> Option<bool> {
        match self.read(BOOLEAN)? {
            [0] => Some(false),
            [0xff] => Some(true),
            _ => None,
        }
    }

    /// The bytes of a bit string, and the number of unused bits in the last one.
    pub(crate) fn bits(&mut self) -> Option<(&'a [u8], u8)> {
        let (&unused, bytes) = self.read(BIT_STRING)?.split_first()?;
        let is_right = match bytes.last() {
            None => unused == 0,
            Some(last) => unused < 8 && last & ((1 << unused) - 1) == 0,
        };
        is_right.then_some((bytes, unused))
    }

    /// The bytes of a bit string without unused bits.
    pub(crate) fn bytes(&mut self) -> Option<&'a [u8]> {
        self.bits().and_then(|(bytes, unused)| (unused == 0).then_some(bytes))
    }
}

/// Encodes a value with this tag.
pub(crate) fn write(tag: u8, contents: &[&[u8]]) -> Vec<u8> {
    let length: usize = contents.iter().map(|part| part.len()).sum();
    let mut out = vec![tag];
    if length < 0x80 {
        out.push(length as u8);
    } else {
        let bytes = length.to_be_bytes();
        let zeros = bytes.iter().take_while(|byte| **byte == 0).count();
        out.push(0x80 | (bytes.len() - zeros) as u8);
        out.extend_from_slice(&bytes[zeros..]);
    }
    for part in contents {
        out.extend_from_slice(part);
    }
    out
}

/// Encodes a positive integer, given as big-endian bytes.
pub(crate) fn write_positive(number: &[u8]) -> Vec<u8> {
    let sign: &[u8] = if number.first().is_none_or(|first| first & 0x80 != 0) { &[0] } else { &[] };
    write(INTEGER, &[sign, number])
}

/// An object identifier as text. A part above 64 bits becomes the largest number, so that the text equals no
/// known identifier.
pub(crate) fn dotted(oid: &[u8]) -> String {
    let mut arcs: Vec<u64> = Vec::new();
    let mut arc = 0_u64;
    for byte in oid {
        arc = arc.saturating_mul(128) | u64::from(byte & 0x7f);
        if byte & 0x80 == 0 {
            arcs.push(arc);
            arc = 0;
        }
    }
    let Some(first) = arcs.first().copied() else { return String::new() };
    let head = (first / 40).min(2);
    arcs[0] = first - head * 40;
    std::iter::once(head).chain(arcs).map(|arc| arc.to_string()).collect::<Vec<_>>().join(".")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_values_are_read_and_longer_encodings_are_refused() {
        for length in [0, 1, 127, 128, 255, 256, 70_000] {
            let contents = vec![7; length];
            let written = write(OCTET_STRING, &[&contents]);
            let mut der = Der(&written);
            assert_eq!(der.read(OCTET_STRING), Some(&contents[..]));
            assert!(der.is_empty());
            assert!(Der(&written[..written.len() - 1]).next().is_none(), "cut short: {length}");
        }
        assert_eq!(Der(&write_positive(&[0x80, 1])).positive(), Some(&[0x80, 1][..]));
        assert!(Der(&[4, 0x81, 1, 0]).next().is_none(), "a length in a longer form than needed");
        assert!(Der(&[2, 2, 0, 1]).integer(INTEGER).is_none(), "a number with a zero too many");
        assert!(Der(&[1, 1, 1]).boolean().is_none());
        assert!(Der(&[3, 2, 1, 1]).bits().is_none());
        assert_eq!(Der(&[2, 1, 0xff]).small(INTEGER), Some(-1));
        assert_eq!(dotted(&[0x55, 29, 15]), "2.5.29.15");
        assert_eq!(dotted(&[0x2a, 0x86, 0x48]), "1.2.840");
    }
}
