//! The parser for answers of name servers. It is private to the crate `client`, so its file is included here.

#[path = "../../../crates/common/client/src/srv/message.rs"]
#[allow(dead_code, unreachable_pub, reason = "its words and limits are for those who ask")]
mod message;

const NAME: &str = "_e._tcp.x.test.";

/// As in `client::srv`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Srv {
    pub(crate) target: String,
    pub(crate) port: u16,
    pub(crate) priority: u16,
    pub(crate) weight: u16,
}

/// The records of an answer about services. Names of addresses are read by the same parser.
pub(crate) fn read(bytes: &[u8]) -> Option<Vec<Srv>> {
    let _names = message::read::<message::Ptr>(bytes, 7, NAME);
    message::read(bytes, 7, NAME).ok().and_then(|answer| answer.records.ok())
}

/// The question that these answers belong to.
pub(crate) fn question() -> Vec<u8> {
    message::question::<Srv>(7, NAME)
}
