//! Encoded messages as JSON, by the table of messages: names as in the .proto files, 64-bit numbers as
//! strings, bytes in base64, enums by name, and without fields that have their default value. No message is
//! decoded into a struct on the way.

use api::schema::{Field, Kind, Message};
use api::wire::{Fields, Malformed, Value, get_varint};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// How a piece of JSON is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// A whole answer. It has a space after commas, because etcd's own builds write one.
    Whole,
    /// A line of a stream. It has no spaces, and characters that mean something in HTML are escaped.
    Line,
}

impl Style {
    fn comma(self, out: &mut Vec<u8>) {
        out.extend_from_slice(if self == Style::Whole { b", " } else { b"," });
    }
}

/// Appends a message.
pub fn message(kind: &Message, bytes: &[u8], style: Style, out: &mut Vec<u8>) -> Result<(), Malformed> {
    let start = out.len();
    if !in_order(kind, bytes, style, out)? {
        out.truncate(start);
        in_order(kind, &sorted(kind, bytes)?, style, out)?;
    }
    Ok(())
}

/// Appends a message whose fields are in ascending order, with repeated ones next to each other. Returns
/// `false` if they are not.
fn in_order(kind: &Message, bytes: &[u8], style: Style, out: &mut Vec<u8>) -> Result<bool, Malformed> {
    out.push(b'{');
    let mut object = Object::default();
    for part in Fields::new(bytes) {
        let part = part?;
        let Some(field) = kind.field(part.number).filter(|field| fits(field, part.value)) else { continue };
        if part.number < object.last || (part.number == object.last && !field.repeated) {
            return Ok(false);
        }
        if !is_default(field, part.value) {
            object.begin_value(field, style, out);
            values(field, part.value, style, out)?;
        }
    }
    object.close(out);
    Ok(true)
}

/// The punctuation of an object that is being written.
#[derive(Clone, Copy, Default)]
pub(crate) struct Object {
    /// The number of the last field; 0 before the first.
    last: u32,
    in_list: bool,
}

impl Object {
    pub(crate) fn begin_value(&mut self, field: &Field, style: Style, out: &mut Vec<u8>) {
        if field.number == self.last {
            return style.comma(out);
        }
        if self.in_list {
            out.push(b']');
        }
        if self.last != 0 {
            style.comma(out);
        }
        *self = Object { last: field.number, in_list: field.repeated };
        out.push(b'"');
        out.extend_from_slice(field.name.as_bytes());
        out.extend_from_slice(if field.repeated { b"\":[" } else { b"\":" });
    }

    pub(crate) fn close(self, out: &mut Vec<u8>) {
        out.extend_from_slice(if self.in_list { b"]}" } else { b"}" });
    }
}

fn is_packed(field: &Field) -> bool {
    field.repeated && field.kind.wire_type() == 0
}

/// A field with a wire type that it cannot have is an unknown one.
pub(crate) fn fits(field: &Field, value: Value<'_>) -> bool {
    match value {
        Value::Varint(_) => field.kind.wire_type() == 0,
        Value::Bytes(_) => field.kind.wire_type() == 2 || is_packed(field),
        _ => false,
    }
}

/// Whether a value is left out: the default of a field without presence, or an empty list of numbers.
pub(crate) fn is_default(field: &Field, value: Value<'_>) -> bool {
    if field.repeated {
        return is_packed(field) && value == Value::Bytes(b"");
    }
    let can_be_absent = field.presence || field.oneof.is_some() || matches!(field.kind, Kind::Message(_));
    !can_be_absent && (value == Value::Varint(0) || value == Value::Bytes(b""))
}

pub(crate) fn values(
    field: &Field,
    value: Value<'_>,
    style: Style,
    out: &mut Vec<u8>,
) -> Result<(), Malformed> {
    match value {
        Value::Varint(number) => scalar(field.kind, number, out),
        Value::Bytes(mut packed) if is_packed(field) => {
            scalar(field.kind, get_varint(&mut packed)?, out);
            while !packed.is_empty() {
                style.comma(out);
                scalar(field.kind, get_varint(&mut packed)?, out);
            }
        }
        Value::Bytes(bytes) => match field.kind {
            Kind::Message(_) => message(field.kind.message().expect("of this type"), bytes, style, out)?,
            Kind::Bytes => base64(bytes, out),
            _ => string(&String::from_utf8_lossy(bytes), style, out),
        },
        _ => {}
    }
    Ok(())
}

fn scalar(kind: Kind, number: u64, out: &mut Vec<u8>) {
    let text: String = match kind {
        Kind::Bool if number != 0 => "true".into(),
        Kind::Bool => "false".into(),
        Kind::Uint32 => (number as u32).to_string(),
        Kind::Uint64 => format!("\"{number}\""),
        Kind::Enum(_) => {
            let number = number as i32;
            let values = kind.enumeration().map_or(&[][..], |kind| kind.values);
            match values.iter().find(|value| value.number == number) {
                Some(value) => format!("\"{}\"", value.name),
                None => number.to_string(),
            }
        }
        _ => format!("\"{}\"", number.cast_signed()),
    };
    out.extend_from_slice(text.as_bytes());
}

fn base64(bytes: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    let written = STANDARD.encode_slice(bytes, &mut out[start..]).expect("the room was reckoned");
    out.truncate(start + written);
    out.push(b'"');
}

/// Appends a string in quotes.
pub fn string(text: &str, style: Style, out: &mut Vec<u8>) {
    out.push(b'"');
    let mut buffer = [0; 4];
    for character in text.chars() {
        match character {
            '"' => out.extend_from_slice(b"\\\""),
            '\\' => out.extend_from_slice(b"\\\\"),
            '\u{8}' => out.extend_from_slice(b"\\b"),
            '\u{c}' => out.extend_from_slice(b"\\f"),
            '\n' => out.extend_from_slice(b"\\n"),
            '\r' => out.extend_from_slice(b"\\r"),
            '\t' => out.extend_from_slice(b"\\t"),
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' if style == Style::Line => {
                out.extend_from_slice(format!("\\u{:04x}", u32::from(character)).as_bytes());
            }
            '\0'..' ' => out.extend_from_slice(format!("\\u{:04x}", u32::from(character)).as_bytes()),
            character => out.extend_from_slice(character.encode_utf8(&mut buffer).as_bytes()),
        }
    }
    out.push(b'"');
}

/// The same message with its fields in ascending order. Of a field that is not repeated, the last value
/// counts.
pub(crate) fn sorted(kind: &Message, bytes: &[u8]) -> Result<Vec<u8>, Malformed> {
    let mut parts = Fields::new(bytes).collect::<Result<Vec<_>, _>>()?;
    parts.sort_by_key(|part| part.number);
    let mut out = Vec::with_capacity(bytes.len());
    for (at, part) in parts.iter().enumerate() {
        let is_again = parts.get(at + 1).is_some_and(|next| next.number == part.number);
        if !is_again || kind.field(part.number).is_some_and(|field| field.repeated) {
            out.extend_from_slice(part.raw);
        }
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb as pb;
    use api::schema;

    use super::*;

    fn shown<M: prost::Message + prost::Name>(value: &M, style: Style) -> String {
        let mut out = Vec::new();
        message(schema::of::<M>(), &value.encode_to_vec(), style, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn messages_are_shown_as_etcd_shows_them() {
        let kv =
            |key: &'static [u8]| api::mvccpb::KeyValue { key: key.into(), version: 1, ..Default::default() };
        let header = pb::ResponseHeader { cluster_id: u64::MAX, revision: -1, ..Default::default() };
        let response = pb::RangeResponse {
            header: Some(header),
            kvs: vec![kv(b"a"), kv(b"\xff\xfe")],
            more: true,
            count: 2,
        };
        assert_eq!(
            shown(&response, Style::Whole),
            "{\"header\":{\"cluster_id\":\"18446744073709551615\", \"revision\":\"-1\"}, \"kvs\":[{\"key\":\"YQ==\", \
             \"version\":\"1\"}, {\"key\":\"//4=\", \"version\":\"1\"}], \"more\":true, \"count\":\"2\"}"
        );
        let alarm = pb::AlarmMember { member_id: 0, alarm: 2 };
        let alarms = pb::AlarmResponse {
            header: None,
            alarms: vec![alarm, pb::AlarmMember { member_id: 1, alarm: 9 }],
        };
        assert_eq!(
            shown(&alarms, Style::Line),
            "{\"alarms\":[{\"alarm\":\"CORRUPT\"},{\"memberID\":\"1\",\"alarm\":9}]}"
        );
        let member = pb::Member {
            name: "<\u{1}\"\u{2028}é".into(),
            peer_ur_ls: vec!["a".into()],
            ..Default::default()
        };
        assert_eq!(
            shown(&member, Style::Line),
            "{\"name\":\"\\u003c\\u0001\\\"\\u2028é\",\"peerURLs\":[\"a\"]}"
        );
        assert_eq!(
            shown(&member, Style::Whole),
            "{\"name\":\"<\\u0001\\\"\u{2028}é\", \"peerURLs\":[\"a\"]}"
        );
    }

    #[test]
    fn fields_in_any_order_are_sorted() {
        let mut bytes = Vec::new();
        api::wire::put_uint(4, 5, &mut bytes);
        api::wire::put_message(2, b"", &mut bytes);
        api::wire::put_uint(4, 7, &mut bytes);
        api::wire::put_message(2, b"", &mut bytes);
        let mut out = Vec::new();
        message(schema::of::<pb::RangeResponse>(), &bytes, Style::Line, &mut out).unwrap();
        assert_eq!(out, b"{\"kvs\":[{},{}],\"count\":\"7\"}");
        assert!(message(schema::of::<pb::RangeResponse>(), b"\x12\x05", Style::Line, &mut out).is_err());
    }
}
