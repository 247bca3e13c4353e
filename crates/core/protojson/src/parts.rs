//! Writes a long message part by part, so that its text is never in memory as a whole.

use api::schema::Message;
use api::wire::{Fields, Malformed, Value};
use bytes::{Buf, Bytes};

use crate::write::{Object, Style, fits, is_default, sorted, values};

/// A part ends after the value that reaches this length.
const PART_BYTES: usize = 64 << 10;

/// The parts of the text that [`crate::write::message`] writes in [`Style::Whole`].
#[derive(Clone)]
pub struct Parts {
    /// The messages that are being written, outermost first.
    stack: Vec<Frame>,
    out: Vec<u8>,
}

#[derive(Clone)]
struct Frame {
    kind: &'static Message,
    rest: Bytes,
    object: Object,
}

impl Parts {
    /// Begins with an encoded message.
    pub fn new(kind: &'static Message, encoded: Bytes) -> Result<Parts, Malformed> {
        let mut parts = Parts { stack: Vec::new(), out: Vec::new() };
        parts.enter(kind, encoded)?;
        Ok(parts)
    }

    fn enter(&mut self, kind: &'static Message, encoded: Bytes) -> Result<(), Malformed> {
        let numbers = Fields::new(&encoded).map_while(Result::ok).map(|part| part.number);
        let is_repeated = |number: u32| kind.field(number).is_none_or(|field| field.repeated);
        let is_sorted = numbers.is_sorted_by(|a, b| a < b || (a == b && is_repeated(*a)));
        let rest = if is_sorted { encoded } else { sorted(kind, &encoded)?.into() };
        self.out.push(b'{');
        self.stack.push(Frame { kind, rest, object: Object::default() });
        Ok(())
    }

    fn fill(&mut self) -> Result<(), Malformed> {
        while self.out.len() < PART_BYTES
            && let Some(frame) = self.stack.last_mut()
        {
            let rest = frame.rest.clone();
            let Some(part) = Fields::new(&rest).next().transpose()? else {
                frame.object.close(&mut self.out);
                self.stack.pop();
                continue;
            };
            frame.rest.advance(part.raw.len());
            let field = frame.kind.field(part.number);
            let Some(field) = field.filter(|field| fits(field, part.value) && !is_default(field, part.value))
            else {
                continue;
            };
            frame.object.begin_value(field, Style::Whole, &mut self.out);
            match (field.kind.message(), part.value) {
                (Some(kind), Value::Bytes(inner)) if inner.len() > PART_BYTES => {
                    self.enter(kind, rest.slice_ref(inner))?;
                }
                _ => values(field, part.value, Style::Whole, &mut self.out)?,
            }
        }
        Ok(())
    }
}

impl Iterator for Parts {
    type Item = Result<Vec<u8>, Malformed>;

    fn next(&mut self) -> Option<Self::Item> {
        let filled = self.fill().inspect_err(|_| self.stack.clear());
        let part = std::mem::take(&mut self.out);
        filled.map(|()| (!part.is_empty()).then_some(part)).transpose()
    }
}

#[cfg(test)]
mod tests {
    use api::methods::Method;

    use super::*;

    #[test]
    fn the_parts_are_short_and_add_up_to_the_whole_text() {
        let kind = api::schema::message(Method::KvTxn.row().response).unwrap();
        let kvs = [r#"{"key":"YWJj", "version":"3"}"#; 20_000].join(", ");
        let range = format!(r#"{{"response_range":{{"header":{{}}, "kvs":[{kvs}], "count":"9"}}}}"#);
        let responses = format!(r#""responses":[{range}, {{"response_txn":{{"responses":[{range}]}}}}]"#);
        let mut encoded = crate::read::message(kind, format!("{{{responses}}}").as_bytes()).unwrap();
        // `succeeded`, out of order.
        encoded.extend([0x10, 1]);
        let parts: Vec<_> = Parts::new(kind, encoded.into()).unwrap().map(Result::unwrap).collect();
        assert!(parts.iter().all(|part| part.len() < PART_BYTES + 100));
        assert!(parts.concat() == format!(r#"{{"succeeded":true, {responses}}}"#).as_bytes());
    }
}
