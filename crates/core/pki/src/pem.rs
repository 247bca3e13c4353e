//! Reads PEM files as Go does: with any label and any text between blocks. Malformed blocks are skipped.

use base64::Engine;
use base64::alphabet;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};

/// Go ignores unused bits after the last byte.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Block {
    pub(crate) label: String,
    /// Lines of the form `name: value` before the contents.
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) bytes: Vec<u8>,
}

/// All well-formed blocks of a file.
pub(crate) fn blocks(text: &[u8]) -> Vec<Block> {
    let mut blocks = Vec::new();
    let lines = Lines(text).peekable();
    // Each BEGIN line starts a new block, so a block without an END line of its own is skipped.
    let mut open: Option<(String, Vec<&[u8]>)> = None;
    for line in lines {
        if let Some(label) = line.strip_prefix(b"-----BEGIN ").and_then(|rest| rest.strip_suffix(b"-----")) {
            open = Some((String::from_utf8_lossy(label).into_owned(), Vec::new()));
        } else if let Some(end) = line.strip_prefix(b"-----END ") {
            let Some((label, body)) = open.take() else { continue };
            if end.strip_suffix(b"-----") == Some(label.as_bytes()) {
                blocks.extend(block(label, &body));
            }
        } else if let Some((_, body)) = &mut open {
            body.push(line);
        }
    }
    blocks
}

fn block(label: String, body: &[&[u8]]) -> Option<Block> {
    let mut headers = Vec::new();
    let mut body = body;
    while let Some((line, rest)) = body.split_first()
        && let Some(colon) = line.iter().position(|byte| *byte == b':')
    {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        headers.push((text(&line[..colon]), text(&line[colon + 1..])));
        body = rest;
    }
    let text: Vec<u8> =
        body.concat().into_iter().filter(|byte| !matches!(byte, b' ' | b'\t' | b'\r' | b'\n')).collect();
    BASE64.decode(text).ok().map(|bytes| Block { label, headers, bytes })
}

/// The lines of a text, without line ends and trailing blanks.
struct Lines<'a>(&'a [u8]);

impl<'a> Iterator for Lines<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        if self.0.is_empty() {
            return None;
        }
        let end = self.0.iter().position(|byte| *byte == b'\n');
        let line = &self.0[..end.unwrap_or(self.0.len())];
        self.0 = end.map_or(&[], |end| &self.0[end + 1..]);
        let blanks = line.iter().rev().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\r')).count();
        Some(&line[..line.len() - blanks])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_found_as_go_finds_them() {
        let text = "Bag Attributes: x\n-----BEGIN A-----\nAQ==\n-----END A-----\r\n\n-----BEGIN B-----\nAQ\n-----BEGIN C KEY-----\r\n\
                    Proc-Type: 4,ENCRYPTED\r\n\r\nAQI\tD\r\n-----END C KEY-----  \n-----BEGIN D-----\nAQ==\n-----END E-----\n\
                    -----BEGIN F-----\n?\n-----END F-----\n-----BEGIN G-----\n-----END G-----";
        let found = blocks(text.as_bytes());
        let short: Vec<(&str, usize, &[u8])> =
            found.iter().map(|block| (block.label.as_str(), block.headers.len(), &block.bytes[..])).collect();
        assert_eq!(short, [("A", 0, &[1][..]), ("C KEY", 1, &[1, 2, 3]), ("G", 0, &[])]);
        assert_eq!(found[1].headers[0], ("Proc-Type".to_owned(), "4,ENCRYPTED".to_owned()));
    }
}
