//! Protobuf without structs: reads fields in place, checks received bytes, and encodes single fields.
//!
//! A request is checked in the bytes in which it arrived, and these bytes are copied into log entries and
//! messages to peers, with all unknown fields. It is decoded and encoded again only if members of older
//! releases would read something else in these bytes.
//!
//! As far as possible, exactly those bytes are malformed that are malformed for Go: see [`check`].

use std::fmt;

use bytes::{Buf, Bytes};

use crate::schema::{self, Kind, Message};

/// Messages nested deeper than this are malformed. The decoder of the generated structs has the same limit;
/// Go's is 10,000. A transaction inside a transaction takes two levels.
pub const DEPTH_MAX: usize = 100;

/// The highest valid field number.
const NUMBER_MAX: u64 = (1 << 29) - 1;
/// The longest encoding of a 64-bit number.
pub const VARINT_LEN_MAX: usize = 10;

const VARINT: u32 = 0;
const FIXED64: u32 = 1;
const LENGTH: u32 = 2;
const GROUP_START: u32 = 3;
const GROUP_END: u32 = 4;
const FIXED32: u32 = 5;

/// Why bytes are not a message. The texts are Go's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Malformed {
    /// The bytes are truncated, or have a number that is too long, an invalid field number, an unknown wire
    /// type, unpaired groups, or too many levels.
    Wire,
    /// A string is not UTF-8.
    Utf8,
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Malformed::Wire => "proto: cannot parse invalid wire-format data",
            Malformed::Utf8 => "string field contains invalid UTF-8",
        })
    }
}

impl std::error::Error for Malformed {}

impl From<Malformed> for crate::Status {
    /// The status that a client gets for a malformed request.
    fn from(error: Malformed) -> crate::Status {
        let message = format!("grpc: error unmarshalling request: {error}");
        crate::Status { malformed: Some(error), ..crate::Status::new(crate::error::Code::Internal, message) }
    }
}

/// Reads a number from the front of `bytes`, and removes it there.
///
/// # Errors
/// The bytes end inside the number, or it has more than 64 bits.
#[inline]
pub fn get_varint(bytes: &mut &[u8]) -> Result<u64, Malformed> {
    let input = *bytes;
    if let [first @ 0..=0x7f, rest @ ..] = input {
        *bytes = rest;
        return Ok(u64::from(*first));
    }
    let mut value = 0;
    for (at, byte) in input.iter().enumerate().take(VARINT_LEN_MAX) {
        value |= u64::from(byte & 0x7f) << (7 * at);
        if *byte < 0x80 {
            // The tenth byte holds one bit.
            if at == VARINT_LEN_MAX - 1 && *byte > 1 {
                return Err(Malformed::Wire);
            }
            *bytes = &input[at + 1..];
            return Ok(value);
        }
    }
    Err(Malformed::Wire)
}

/// Appends a number.
#[inline] // most tags and lengths are known to take one byte
pub fn put_varint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// The number of bytes that [`put_varint`] appends.
#[must_use]
pub const fn varint_len(value: u64) -> usize {
    ((64 - (value | 1).leading_zeros() as usize) * 9 + 64) / 64
}

/// Appends a number field. A zero is left out, as by every proto3 encoder.
pub fn put_uint(number: u32, value: u64, out: &mut Vec<u8>) {
    if value != 0 {
        put_varint(u64::from(number) << 3, out);
        put_varint(value, out);
    }
}

/// Appends a signed number field. Negative numbers take ten bytes, and a zero is left out.
pub fn put_int(number: u32, value: i64, out: &mut Vec<u8>) {
    put_uint(number, value.cast_unsigned(), out);
}

/// Appends a bool field. `false` is left out.
pub fn put_bool(number: u32, value: bool, out: &mut Vec<u8>) {
    put_uint(number, u64::from(value), out);
}

/// Appends a field of bytes or a string. An empty value is left out.
pub fn put_bytes(number: u32, value: &[u8], out: &mut Vec<u8>) {
    if !value.is_empty() {
        put_message(number, value, out);
    }
}

/// Appends a field with an encoded message, even if that is empty.
pub fn put_message(number: u32, encoded: &[u8], out: &mut Vec<u8>) {
    put_length(number, encoded.len(), out);
    out.extend_from_slice(encoded);
}

/// Appends the tag and length of a field. The caller must append its content of `len` bytes next.
pub fn put_length(number: u32, len: usize, out: &mut Vec<u8>) {
    put_varint(u64::from(number) << 3 | u64::from(LENGTH), out);
    put_varint(len as u64, out);
}

/// The number of bytes that [`put_message`] appends for a content of `len` bytes.
#[must_use]
pub const fn message_len(number: u32, len: usize) -> usize {
    varint_len((number as u64) << 3) + varint_len(len as u64) + len
}

/// The number of bytes that [`put_uint`] appends.
#[must_use]
pub const fn uint_len(number: u32, value: u64) -> usize {
    if value == 0 { 0 } else { varint_len((number as u64) << 3) + varint_len(value) }
}

/// The value of a field, by wire type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value<'a> {
    /// A number, an enum or a bool.
    Varint(u64),
    /// Eight bytes.
    Fixed64(u64),
    /// Bytes, a string, a message, or packed numbers.
    Bytes(&'a [u8]),
    /// The content of a group, without its end tag. No message of etcd has groups, but unknown fields may.
    Group(&'a [u8]),
    /// Four bytes.
    Fixed32(u32),
}

impl<'a> Value<'a> {
    /// The number, if the value is a varint.
    #[must_use]
    pub fn varint(self) -> Option<u64> {
        match self {
            Value::Varint(value) => Some(value),
            _ => None,
        }
    }

    /// The bytes, if the value has a length prefix.
    #[must_use]
    pub fn bytes(self) -> Option<&'a [u8]> {
        match self {
            Value::Bytes(value) => Some(value),
            _ => None,
        }
    }
}

/// One field of an encoded message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Field<'a> {
    /// Its number.
    pub number: u32,
    /// Its value.
    pub value: Value<'a>,
    /// Tag and value as received, so that they can be copied.
    pub raw: &'a [u8],
}

/// Iterates over the fields of an encoded message in their order. The first error ends the iteration.
#[derive(Clone, Debug)]
pub struct Fields<'a> {
    rest: &'a [u8],
}

impl<'a> Fields<'a> {
    /// The fields of `message`.
    #[must_use]
    pub fn new(message: &'a [u8]) -> Fields<'a> {
        Fields { rest: message }
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = Result<Field<'a>, Malformed>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let field = take_field(&mut self.rest);
        if field.is_err() {
            self.rest = &[];
        }
        Some(field)
    }
}

fn take_tag(rest: &mut &[u8]) -> Result<(u32, u32), Malformed> {
    let tag = get_varint(rest)?;
    match tag >> 3 {
        number @ 1..=NUMBER_MAX => Ok((number as u32, (tag & 7) as u32)),
        _ => Err(Malformed::Wire),
    }
}

fn take<'a>(rest: &mut &'a [u8], len: u64) -> Result<&'a [u8], Malformed> {
    let len = usize::try_from(len).map_err(|_| Malformed::Wire)?;
    let (value, after) = rest.split_at_checked(len).ok_or(Malformed::Wire)?;
    *rest = after;
    Ok(value)
}

fn take_field<'a>(rest: &mut &'a [u8]) -> Result<Field<'a>, Malformed> {
    let start = *rest;
    let (number, wire_type) = take_tag(rest)?;
    let value = match wire_type {
        VARINT => Value::Varint(get_varint(rest)?),
        FIXED64 => Value::Fixed64(take(rest, 8)?.get_u64_le()),
        LENGTH => {
            let len = get_varint(rest)?;
            Value::Bytes(take(rest, len)?)
        }
        GROUP_START => Value::Group(take_group(rest, number)?),
        FIXED32 => Value::Fixed32(take(rest, 4)?.get_u32_le()),
        _ => return Err(Malformed::Wire),
    };
    Ok(Field { number, value, raw: &start[..start.len() - rest.len()] })
}

/// Reads a group up to the end tag with its number. Its depth has no limit, because upstream members copy the unknown
/// fields of a request into the raft log.
#[cold]
fn take_group<'a>(rest: &mut &'a [u8], number: u32) -> Result<&'a [u8], Malformed> {
    let (start, mut open) = (*rest, Vec::new());
    loop {
        let before = *rest;
        match take_tag(rest)? {
            (inner, GROUP_START) => open.push(inner),
            (inner, GROUP_END) => match open.pop() {
                None if inner == number => return Ok(&start[..start.len() - before.len()]),
                Some(innermost) if inner == innermost => {}
                _ => return Err(Malformed::Wire),
            },
            _ => {
                *rest = before;
                take_field(rest)?;
            }
        }
    }
}

/// What [`check`] found in a well-formed message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checked {
    /// The message holds something that Go reads but the decoder of the generated structs refuses, so
    /// [`decode`] must change it first: a known field with a wrong wire type, which Go treats as an unknown
    /// field and which is left out; a group, which may be too deep and is left out too; or a string of a proto2
    /// message with invalid UTF-8, which is replaced.
    pub odd: bool,
}

/// Checks received bytes against a message type, including all nested messages, as Go's decoder does.
///
/// # Errors
/// See [`Malformed`].
pub fn check(message: &Message, bytes: &[u8]) -> Result<Checked, Malformed> {
    let mut checked = Checked::default();
    check_at(message, bytes, DEPTH_MAX, &mut checked)?;
    Ok(checked)
}

fn check_at(message: &Message, bytes: &[u8], depth: usize, checked: &mut Checked) -> Result<(), Malformed> {
    let depth = depth.checked_sub(1).ok_or(Malformed::Wire)?;
    for field in Fields::new(bytes) {
        let field = field?;
        checked.odd |= matches!(field.value, Value::Group(_));
        let Some(known) = message.field(field.number) else { continue };
        match (known.kind, field.value) {
            (Kind::String, Value::Bytes(text)) => {
                std::str::from_utf8(text).map_err(|_| Malformed::Utf8)?;
            }
            (Kind::Message(_), Value::Bytes(inner)) => {
                let inner_type = known.kind.message().expect("a field of message type");
                check_at(inner_type, inner, depth, checked)?;
            }
            (Kind::LooseString, Value::Bytes(text)) => checked.odd |= std::str::from_utf8(text).is_err(),
            (Kind::Bytes, Value::Bytes(_)) => {}
            (kind, Value::Varint(_)) if kind.wire_type() == VARINT => {}
            (kind, Value::Bytes(mut packed)) if kind.wire_type() == VARINT && known.repeated => {
                while !packed.is_empty() {
                    get_varint(&mut packed)?;
                }
            }
            _ => checked.odd = true,
        }
    }
    Ok(())
}

/// Copies a checked message, and changes what [`Checked::odd`] describes, in nested messages too.
fn copy_readable(message: &Message, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), Malformed> {
    for field in Fields::new(bytes) {
        let field = field?;
        match (message.field(field.number), field.value) {
            (Some(known), Value::Bytes(inner)) if known.kind.message().is_some() => {
                let inner_type = known.kind.message().expect("just asked");
                let mut copy = Vec::with_capacity(inner.len());
                copy_readable(inner_type, inner, &mut copy)?;
                put_message(field.number, &copy, out);
            }
            (Some(known), Value::Bytes(text)) if known.kind == Kind::LooseString => {
                put_bytes(field.number, String::from_utf8_lossy(text).as_bytes(), out);
            }
            (Some(known), Value::Bytes(_)) if known.kind.wire_type() == LENGTH || known.repeated => {
                out.extend_from_slice(field.raw);
            }
            (Some(known), Value::Varint(_)) if known.kind.wire_type() == VARINT => {
                out.extend_from_slice(field.raw);
            }
            (Some(_), _) | (None, Value::Group(_)) => {}
            (None, _) => out.extend_from_slice(field.raw),
        }
    }
    Ok(())
}

/// Checks and decodes received bytes. Bytes fields of the result share the input's memory. Input from outside
/// must be decoded with this function and not with the struct's own `decode`, because this one accepts the
/// same input as Go and returns Go's errors.
///
/// # Errors
/// See [`Malformed`].
pub fn decode<M: prost::Message + prost::Name + Default>(bytes: Bytes) -> Result<M, Malformed> {
    let message = schema::of::<M>();
    let bytes = if check(message, &bytes)?.odd {
        let mut copy = Vec::with_capacity(bytes.len());
        copy_readable(message, &bytes, &mut copy)?;
        Bytes::from(copy)
    } else {
        bytes
    };
    // No input is known that passes the check and is refused by the struct's decoder. It would count as
    // malformed.
    M::decode(bytes).map_err(|_| Malformed::Wire)
}

#[cfg(test)]
mod tests;
