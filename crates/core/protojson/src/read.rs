//! From JSON to encoded messages, by the table of messages. Accepts what Go's `protojson` accepts, and has
//! its errors.
//!
//! Names are those of the .proto files or their camel-cased form, numbers may be strings, bytes come in
//! either alphabet of base64 with or without padding, enums by name or number. Unknown fields are ignored,
//! and a field that is `null` counts as missing.
//!
//! [`Reader`] writes the message while it reads. Only if something is wrong is the text read again: as in Go,
//! an error in the JSON itself takes precedence over one in a field, and has the words of `encoding/json`.

use std::borrow::Cow;

use api::schema::{Field, Kind, Message};
use api::wire::{DEPTH_MAX, put_length, put_varint};
use base64::Engine;
use base64::alphabet::{Alphabet, STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use gotext::syntax::{self, Scanner};

use super::number;

/// The prefix of errors of Go's protobuf library. In etcd's own builds it ends with a no-break space.
const PREFIX: &str = "proto:\u{a0}";

/// What is wrong with a request.
#[derive(Debug, PartialEq, Eq)]
enum Fault {
    /// The JSON is malformed or incomplete.
    Syntax,
    /// The JSON does not fit the message: where, whether Go calls it a syntax error, and Go's words.
    Content(usize, bool, String),
    Depth,
}

/// Which release's JSON is accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// Also a request of `null`, and padded base64 with line breaks, as `base64` prints it.
    Before36,
    /// That of 3.6 and later.
    Current,
}

/// Reads the first value in `text` as a message of this kind; white space alone is an empty message. The
/// error is Go's.
pub fn message(kind: &Message, text: &[u8]) -> Result<Vec<u8>, String> {
    message_in(Dialect::Current, kind, text)
}

/// As [`message`], for the given release.
pub fn message_in(dialect: Dialect, kind: &Message, text: &[u8]) -> Result<Vec<u8>, String> {
    let start = text.iter().position(|byte| !matches!(byte, b' ' | b'\t' | b'\r' | b'\n'));
    let Some(start) = start else { return Ok(Vec::new()) };
    let text = &text[start..];
    if dialect == Dialect::Before36 && text.trim_ascii_end() == b"null" {
        return Ok(Vec::new());
    }
    let mut reader = Reader { dialect, text, at: 0, out: Vec::with_capacity(text.len()) };
    match reader.message(kind, DEPTH_MAX) {
        Ok(()) => Ok(reader.out),
        Err(fault) => Err(syntax::fault(text).unwrap_or_else(|| explain(text, fault))),
    }
}

fn explain(text: &[u8], fault: Fault) -> String {
    match fault {
        Fault::Syntax => format!("{PREFIX}unexpected EOF"),
        Fault::Depth => format!("{PREFIX}exceeded max recursion depth"),
        Fault::Content(at, is_syntax, words) => {
            let before = &text[..at];
            let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
            let begun = before.iter().rposition(|byte| *byte == b'\n').map_or(0, |newline| newline + 1);
            let column = String::from_utf8_lossy(&before[begun..]).chars().count() + 1;
            let syntax = if is_syntax { "syntax error " } else { "" };
            format!("{PREFIX}{syntax}(line {line}:{column}): {words}")
        }
    }
}

/// Reads JSON into the bytes of a message.
struct Reader<'a> {
    dialect: Dialect,
    text: &'a [u8],
    at: usize,
    out: Vec<u8>,
}

impl<'a> Reader<'a> {
    /// The next byte that is not white space, without taking it.
    fn peek(&mut self) -> Result<u8, Fault> {
        while let Some(byte) = self.text.get(self.at) {
            if !matches!(byte, b' ' | b'\t' | b'\r' | b'\n') {
                return Ok(*byte);
            }
            self.at += 1;
        }
        Err(Fault::Syntax)
    }

    /// Takes the next byte if it is this one.
    fn takes(&mut self, wanted: u8) -> Result<bool, Fault> {
        let found = self.peek()? == wanted;
        self.at += usize::from(found);
        Ok(found)
    }

    /// Takes a comma or the bracket `end`. Returns whether it was the bracket.
    fn ends(&mut self, end: u8) -> Result<bool, Fault> {
        if self.takes(b',')? {
            return Ok(false);
        }
        if self.takes(end)? { Ok(true) } else { Err(Fault::Syntax) }
    }

    /// The error for a token that cannot be here.
    fn unexpected<T>(&mut self) -> Result<T, Fault> {
        let (at, token) = self.token()?;
        Err(Fault::Content(at, true, format!("unexpected token {}", String::from_utf8_lossy(token))))
    }

    /// The next token as it is written: a bracket, or a whole scalar.
    fn token(&mut self) -> Result<(usize, &'a [u8]), Fault> {
        let first = self.peek()?;
        let (text, start) = (self.text, self.at);
        if matches!(first, b'{' | b'}' | b'[' | b']' | b',') {
            self.at += 1;
        } else {
            let end = Scanner::default().feed(&text[start..]).map_err(|_| Fault::Syntax)?;
            self.at = end.map_or(text.len(), |len| start + len);
        }
        Ok((start, &text[start..self.at]))
    }

    fn message(&mut self, kind: &Message, depth: usize) -> Result<(), Fault> {
        let depth = depth.checked_sub(1).ok_or(Fault::Depth)?;
        if !self.takes(b'{')? {
            return self.unexpected();
        }
        if self.takes(b'}')? {
            return Ok(());
        }
        let (mut seen, mut oneofs) = (0u64, Vec::new());
        loop {
            let (name_at, name) = (self.peek().map(|_| self.at)?, self.string()?);
            let raw = &self.text[name_at..self.at];
            if !self.takes(b':')? {
                return Err(Fault::Syntax);
            }
            match kind.fields.iter().enumerate().find(|(_, field)| is_named(field, &name)) {
                None => self.skip()?,
                Some((place, field)) => {
                    let fault = |words| Err(Fault::Content(name_at, false, words));
                    if (seen >> place) & 1 == 1 {
                        return fault(format!("duplicate field {}", String::from_utf8_lossy(raw)));
                    }
                    seen |= 1 << place;
                    if self.peek()? == b'n' {
                        self.token()?;
                    } else {
                        if let Some(oneof) = field.oneof {
                            if oneofs.contains(&oneof) {
                                let (raw, of) = (String::from_utf8_lossy(raw), kind.name);
                                return fault(format!(
                                    "error parsing {raw}, oneof {of}.{oneof} is already set"
                                ));
                            }
                            oneofs.push(oneof);
                        }
                        self.field(field, depth)?;
                    }
                }
            }
            if self.ends(b'}')? {
                return Ok(());
            }
        }
    }

    fn field(&mut self, field: &Field, depth: usize) -> Result<(), Fault> {
        if !field.repeated {
            return self.value(field, depth);
        }
        if !self.takes(b'[')? {
            return self.unexpected();
        }
        if self.takes(b']')? {
            return Ok(());
        }
        loop {
            self.value(field, depth)?;
            if self.ends(b']')? {
                return Ok(());
            }
        }
    }

    /// Reads one value. It is left out of the message if it is the default of a field without presence.
    fn value(&mut self, field: &Field, depth: usize) -> Result<(), Fault> {
        let is_kept = field.repeated || field.oneof.is_some() || field.presence;
        if let Some(kind) = field.kind.message() {
            // The length is known only at the end. One byte is kept for it, which is nearly always enough.
            put_length(field.number, 0, &mut self.out);
            let start = self.out.len();
            self.message(kind, depth)?;
            let mut len = Vec::new();
            put_varint((self.out.len() - start) as u64, &mut len);
            drop(self.out.splice(start - 1..start, len));
            return Ok(());
        }
        let (at, token) = self.token()?;
        let refused = || {
            let (kind, name, raw) = (name_of(field.kind), camel(field.name), String::from_utf8_lossy(token));
            Fault::Content(at, false, format!("invalid value for {kind} field {name}: {raw}"))
        };
        if matches!(field.kind, Kind::Bytes | Kind::String | Kind::LooseString) {
            if token[0] != b'"' {
                return Err(refused());
            }
            self.at = at;
            let text = self.string()?;
            let bytes = match field.kind {
                Kind::Bytes => Cow::Owned(self.dialect.bytes(&text).ok_or_else(refused)?),
                _ => Cow::Borrowed(text.as_bytes()),
            };
            if is_kept || !bytes.is_empty() {
                put_length(field.number, bytes.len(), &mut self.out);
                self.out.extend_from_slice(&bytes);
            }
            return Ok(());
        }
        let text = match token[0] {
            b'"' => {
                self.at = at;
                self.string()?
            }
            _ => Cow::Borrowed(std::str::from_utf8(token).map_err(|_| Fault::Syntax)?),
        };
        let number = match field.kind {
            Kind::Bool => match token {
                b"true" => Some(1),
                b"false" => Some(0),
                _ => None,
            },
            Kind::Enum(_) if token[0] == b'"' => {
                let known = field
                    .kind
                    .enumeration()
                    .and_then(|kind| kind.values.iter().find(|value| value.name == text));
                // An unknown name is ignored like an unknown field.
                let Some(known) = known else { return Ok(()) };
                Some(i64::from(known.number).cast_unsigned())
            }
            Kind::Enum(_) => number::signed(&text, i32::MIN.into(), i32::MAX.into()),
            Kind::Int64 => number::signed(&text, i64::MIN, i64::MAX),
            Kind::Uint32 => number::unsigned(&text, u32::MAX.into()),
            _ => number::unsigned(&text, u64::MAX),
        };
        let number = number.ok_or_else(refused)?;
        if is_kept || number != 0 {
            put_varint(u64::from(field.number) << 3, &mut self.out);
            put_varint(number, &mut self.out);
        }
        Ok(())
    }

    /// Skips the value of an unknown field. Strings in it must be well-formed all the same.
    fn skip(&mut self) -> Result<(), Fault> {
        self.peek()?;
        let end = Scanner::default().feed(&self.text[self.at..]).map_err(|_| Fault::Syntax)?;
        let end = end.map_or(self.text.len(), |len| self.at + len);
        while self.at < end {
            if self.text[self.at] == b'"' {
                self.string()?;
            } else {
                self.at += 1;
            }
        }
        Ok(())
    }

    /// A string, without its quotes and escapes.
    fn string(&mut self) -> Result<Cow<'a, str>, Fault> {
        let (text, start) = (self.text, self.at);
        if text.get(start) != Some(&b'"') {
            return Err(Fault::Syntax);
        }
        let fault = |words: String| Fault::Content(start, true, words);
        let utf8 =
            |bytes: &'a [u8]| std::str::from_utf8(bytes).map_err(|_| fault("invalid UTF-8 in string".into()));
        let mut unescaped = String::new();
        let mut at = start + 1;
        loop {
            let len = text[at..]
                .iter()
                .position(|byte| matches!(byte, b'"' | b'\\' | 0..0x20))
                .ok_or(Fault::Syntax)?;
            let plain = utf8(&text[at..at + len])?;
            at += len;
            match text[at] {
                b'"' => {
                    self.at = at + 1;
                    if unescaped.is_empty() {
                        return Ok(Cow::Borrowed(plain));
                    }
                    unescaped.push_str(plain);
                    return Ok(Cow::Owned(unescaped));
                }
                b'\\' => {
                    unescaped.push_str(plain);
                    let (character, used) = escape(&text[at..]).map_err(|bad| match bad {
                        None => Fault::Syntax,
                        Some(bad) => {
                            fault(format!("invalid escape code \"{}\" in string", bad.replace('\\', "\\\\")))
                        }
                    })?;
                    unescaped.push(character);
                    at += used;
                }
                _ => return Err(Fault::Syntax),
            }
        }
    }
}

/// The character that an escape stands for, and the length of the escape. The error is the part that Go's
/// error shows; `None` if the JSON itself is malformed.
fn escape(text: &[u8]) -> Result<(char, usize), Option<String>> {
    let simple = match text.get(1).ok_or(None)? {
        b'b' => '\u{8}',
        b'f' => '\u{c}',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        b'u' => {
            let first = hex4(text).ok_or(None)?;
            if let Some(character) = char::from_u32(first) {
                return Ok((character, 6));
            }
            let rest = text.get(6..).filter(|rest| rest.len() >= 6).ok_or(None)?;
            let second = hex4(rest).filter(|_| rest.starts_with(b"\\u"));
            let pair =
                second.and_then(|second| char::decode_utf16([first as u16, second as u16]).next()?.ok());
            return match pair {
                Some(character) if u32::from(character) > 0xffff => Ok((character, 12)),
                _ => Err(Some(String::from_utf8_lossy(&rest[..6]).into_owned())),
            };
        }
        other @ (b'"' | b'\\' | b'/') => char::from(*other),
        _ => return Err(None),
    };
    Ok((simple, 2))
}

fn hex4(text: &[u8]) -> Option<u32> {
    let digits = std::str::from_utf8(text.get(2..6)?)
        .ok()
        .filter(|digits| digits.bytes().all(|b| b.is_ascii_hexdigit()))?;
    u32::from_str_radix(digits, 16).ok()
}

/// Whether a field goes by this name: its own, or its camel-cased form.
fn is_named(field: &Field, name: &str) -> bool {
    field.name == name || (field.name.contains('_') && camel(field.name) == name)
}

/// `range_end` as `rangeEnd`.
fn camel(name: &str) -> String {
    let mut parts = name.split('_');
    let mut camel = parts.next().unwrap_or_default().to_string();
    for part in parts {
        let (first, rest) = part.split_at(part.len().min(1));
        camel.push_str(&first.to_ascii_uppercase());
        camel.push_str(rest);
    }
    camel
}

fn name_of(kind: Kind) -> &'static str {
    match kind {
        Kind::Bool => "bool",
        Kind::Int64 => "int64",
        Kind::Uint32 => "uint32",
        Kind::Uint64 => "uint64",
        Kind::Enum(_) => "enum",
        Kind::Bytes => "bytes",
        Kind::String | Kind::LooseString => "string",
        Kind::Message(_) => "message",
    }
}

const fn engine(alphabet: &Alphabet, padding: DecodePaddingMode) -> GeneralPurpose {
    let config =
        GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true).with_decode_padding_mode(padding);
    GeneralPurpose::new(alphabet, config)
}

static PADDED: [GeneralPurpose; 2] = [
    engine(&STANDARD, DecodePaddingMode::RequireCanonical),
    engine(&URL_SAFE, DecodePaddingMode::RequireCanonical),
];
static BARE: [GeneralPurpose; 2] =
    [engine(&STANDARD, DecodePaddingMode::RequireNone), engine(&URL_SAFE, DecodePaddingMode::RequireNone)];

impl Dialect {
    fn bytes(self, text: &str) -> Option<Vec<u8>> {
        decode_base64(text.as_bytes()).or_else(|| match self {
            Dialect::Before36 => decode_base64(text.replace(['\r', '\n'], "").as_bytes()),
            Dialect::Current => None,
        })
    }
}

/// Decodes base64 as Go does: the characters decide on the alphabet, the length on padding, and line ends may
/// be anywhere.
pub fn decode_base64(text: &[u8]) -> Option<Vec<u8>> {
    let alphabet = usize::from(text.iter().any(|byte| matches!(byte, b'-' | b'_')));
    let engines = if text.len().is_multiple_of(4) { &PADDED } else { &BARE };
    if text.iter().any(|byte| matches!(byte, b'\r' | b'\n')) {
        let without: Vec<u8> = text.iter().copied().filter(|byte| !matches!(byte, b'\r' | b'\n')).collect();
        return engines[alphabet].decode(without).ok();
    }
    engines[alphabet].decode(text).ok()
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb as pb;
    use api::schema;

    use super::*;

    fn read<M: prost::Message + prost::Name + Default>(text: &str) -> Result<M, String> {
        message(schema::of::<M>(), text.as_bytes()).map(|bytes| M::decode(&bytes[..]).unwrap())
    }

    #[test]
    fn all_forms_of_a_field_are_read() {
        let expected = pb::RangeRequest {
            key: "foo".into(),
            range_end: b"\xff\xfe".as_slice().into(),
            limit: 5,
            sort_order: 2,
            serializable: true,
            ..Default::default()
        };
        for text in [
            "{\"key\":\"Zm9v\",\"range_end\":\"//4=\",\"limit\":\"5\",\"sort_order\":\"DESCEND\",\"serializable\":true}",
            " {\"key\":\"Zm9v\", \"rangeEnd\":\"__4\", \"limit\":5.0, \"sortOrder\":2, \"serializable\":true, \"x\":[{\"y\":\"}\"}]} x",
            "{\"key\":\"Zm\\u0039v\",\"rangeEnd\":\"_\\n\\n\\n\\n_4=\",\"limit\":50e-1,\"sortOrder\":2,\"serializable\":true,\"revision\":null}",
        ] {
            assert_eq!(read::<pb::RangeRequest>(text).as_ref(), Ok(&expected), "{text}");
        }
        assert_eq!(read::<pb::RangeRequest>(""), Ok(pb::RangeRequest::default()));
        assert_eq!(read::<pb::RangeRequest>("{\"sort_order\":\"NOBODY\"}"), Ok(pb::RangeRequest::default()));
    }

    #[test]
    fn messages_inside_have_their_length() {
        let put = pb::PutRequest { key: vec![1; 300].into(), ..Default::default() };
        let key = base64::engine::general_purpose::STANDARD.encode(&put.key);
        let text = format!(
            "{{\"success\":[{{\"request_put\":{{\"key\":\"{key}\"}}}},{{\"requestPut\":{{}}}}],\"compare\":[{{\"version\":0}}]}}"
        );
        let txn: pb::TxnRequest = read(&text).unwrap();
        let op = |put| pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) };
        assert_eq!(txn.success, [op(put), op(pb::PutRequest::default())]);
        assert_eq!(txn.compare[0].target_union, Some(pb::compare::TargetUnion::Version(0)));
    }

    #[test]
    fn faults_have_the_words_of_go() {
        for (text, words) in [
            ("{\"limit\":\"x\"}", "proto:\u{a0}(line 1:10): invalid value for int64 field limit: \"x\""),
            ("{\n \"range_end\":1}", "proto:\u{a0}(line 2:14): invalid value for bytes field rangeEnd: 1"),
            (
                "{\"key\":\"a\",\"key\":\"a\"}",
                "proto:\u{a0}(line 1:8): invalid value for bytes field key: \"a\"",
            ),
            ("{\"key\":\"\",\"key\":\"\"}", "proto:\u{a0}(line 1:11): duplicate field \"key\""),
            ("[1]", "proto:\u{a0}syntax error (line 1:1): unexpected token ["),
            ("12 3", "proto:\u{a0}syntax error (line 1:1): unexpected token 12"),
            ("{\"key\":", "unexpected EOF"),
            ("{\"key\":1,}", "invalid character '}' looking for beginning of object key string"),
            (
                "{\"limit\":99999999999999999999}",
                "proto:\u{a0}(line 1:10): invalid value for int64 field limit: 99999999999999999999",
            ),
            (
                "{\"serializable\":\"true\"}",
                "proto:\u{a0}(line 1:17): invalid value for bool field serializable: \"true\"",
            ),
            (
                "{\"x\":\"\\ud800\\u0041\"}",
                "proto:\u{a0}syntax error (line 1:6): invalid escape code \"\\\\u0041\" in string",
            ),
        ] {
            assert_eq!(read::<pb::RangeRequest>(text), Err(words.into()), "{text}");
        }
        let twice = read::<pb::Compare>("{\"version\":1,\"lease\":1}").unwrap_err();
        assert_eq!(
            twice,
            "proto:\u{a0}(line 1:14): error parsing \"lease\", oneof etcdserverpb.Compare.target_union is already set"
        );
        let deep = format!(
            "{}{}",
            "{\"success\":[{\"request_txn\":".repeat(200),
            "{}".to_string() + &"}]}".repeat(200)
        );
        assert!(read::<pb::TxnRequest>(&deep).unwrap_err().ends_with("exceeded max recursion depth"));
    }
}
