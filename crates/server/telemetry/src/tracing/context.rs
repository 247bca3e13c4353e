//! The trace context of the W3C, and the choice of traces that are sampled.

use grpc::Metadata;

/// The flag of a trace whose spans are wanted.
const SAMPLED: u8 = 1;
/// The flags that version 0 of the header knows.
const FLAGS: u8 = 3;
/// Most parts of a `tracestate`.
const STATE_PARTS_MAX: usize = 32;

/// A span as others refer to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Context {
    pub(super) trace: u128,
    pub(super) span: u64,
    pub(super) flags: u8,
    /// The `tracestate` of other tracing systems, which is passed on unchanged.
    pub(super) state: String,
}

impl Context {
    /// The caller's span, if the request names a valid one.
    pub(super) fn of_caller(meta: &Metadata) -> Option<Context> {
        let mut parent = parse(std::str::from_utf8(meta.get("traceparent")?).ok()?)?;
        parent.state = meta.get("tracestate").and_then(state).unwrap_or_default();
        Some(parent)
    }

    pub(super) fn is_sampled(&self) -> bool {
        self.flags & SAMPLED != 0
    }

    /// A span below this one, or the first of a new trace.
    pub(super) fn below(parent: Option<Context>, trace: u128, span: u64) -> Context {
        match parent {
            Some(parent) => Context { span, flags: parent.flags | SAMPLED, ..parent },
            None => Context { trace, span, flags: SAMPLED, state: String::new() },
        }
    }

    /// The header that names this span.
    pub(super) fn header(&self) -> String {
        format!("00-{:032x}-{:016x}-{:02x}", self.trace, self.span, self.flags)
    }
}

fn parse(header: &str) -> Option<Context> {
    let mut rest = header;
    let mut number = |digits: usize| {
        let (part, left) = rest.split_once('-').unwrap_or((rest, ""));
        rest = left;
        let is_hex = part.len() == digits && part.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
        if is_hex { u128::from_str_radix(part, 16).ok() } else { None }
    };
    let (version, trace, span, flags) = (number(2)?, number(32)?, number(16)? as u64, number(2)? as u8);
    let is_valid = version < 0xff && trace != 0 && span != 0;
    // Later versions may have more fields.
    let is_known = version > 0 || rest.is_empty() && flags <= FLAGS;
    (is_valid && is_known).then(|| Context { trace, span, flags: flags & FLAGS, state: String::new() })
}

/// Parses a list of pairs. A malformed list counts as missing.
fn state(header: &[u8]) -> Option<String> {
    let header = std::str::from_utf8(header).ok()?;
    let parts: Vec<&str> = header.split(',').map(str::trim).filter(|part| !part.is_empty()).collect();
    let is_list = parts.len() <= STATE_PARTS_MAX && parts.iter().all(|part| part.contains('='));
    is_list.then(|| parts.join(","))
}

/// Which traces that begin here are sampled. The same trace has the same answer on every member.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sampler {
    bound: u64,
}

impl Sampler {
    /// Samples this many of a million traces.
    pub(super) fn new(per_million: u32) -> Sampler {
        let share = f64::from(per_million.min(1_000_000)) / 1e6;
        Sampler { bound: (share * (1u64 << 63) as f64) as u64 }
    }

    /// Whether no trace is sampled at all.
    pub(super) fn is_off(self) -> bool {
        self.bound == 0
    }

    pub(super) fn takes(self, trace: u128) -> bool {
        (trace as u64) >> 1 < self.bound
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_header_names_a_parent() {
        let (trace, span) = ("0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331");
        let parent = parse(&format!("00-{trace}-{span}-01")).unwrap();
        assert_eq!((parent.span, parent.is_sampled()), (0xb7ad_6b71_6920_3331, true));
        assert_eq!(parent.header(), format!("00-{trace}-{span}-01"));
        assert!(!parse(&format!("00-{trace}-{span}-00")).unwrap().is_sampled());
        assert!(parse(&format!("cc-{trace}-{span}-09-more")).is_some_and(|parent| parent.flags == 1));
        for wrong in [
            format!("ff-{trace}-{span}-01"),
            format!("00-{trace}-{span}-01-more"),
            format!("00-{trace}-{span}-04"),
            format!("00-{}-{span}-01", trace.to_uppercase()),
            format!("00-{}-{span}-01", "0".repeat(32)),
            format!("00-{trace}-{}-01", "0".repeat(16)),
            format!("00-{trace}-{span}"),
            format!("0-{trace}-{span}-01"),
            format!("00-+{}-{span}-01", &trace[1..]),
            String::new(),
            "é-".into(),
        ] {
            assert_eq!(parse(&wrong), None, "{wrong}");
        }
        assert_eq!(state(b"a=1, b=2,").as_deref(), Some("a=1,b=2"));
        assert_eq!((state(b"a"), state("a=1,".repeat(33).as_bytes()), state(b"\xff=")), (None, None, None));
    }

    #[test]
    fn a_share_of_all_traces_is_sampled() {
        let traces = || (0..1000u64).map(|i| u128::from(i.wrapping_mul(0x9e37_79b9_7f4a_7c15)));
        let taken = |per_million| traces().filter(|trace| Sampler::new(per_million).takes(*trace)).count();
        assert_eq!((taken(0), taken(1_000_000), taken(2_000_000)), (0, 1000, 1000));
        assert!((450..550).contains(&taken(500_000)), "{}", taken(500_000));
        assert!(Sampler::new(0).is_off() && !Sampler::new(1).is_off());
        assert!(Sampler::new(1_000_000).takes(u128::MAX));
    }
}
