//! W3C Trace Context, level 1: where a unit of work stands in a distributed trace.
//!
//! Source: <https://www.w3.org/TR/trace-context/>. A malformed `traceparent` is ignored, as the specification asks: a
//! new trace begins.

use crate::World;
use std::fmt;

/// The length of a `traceparent` of version 00.
const TRACEPARENT_BYTES: usize = 55;
const DIGITS: &[u8; 16] = b"0123456789abcdef";

/// A position in a trace: the trace, the span that caused this work, and whether it is sampled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    /// Identifies the whole trace; never zero.
    pub trace_id: u128,
    /// Identifies the current span; never zero.
    pub span_id: u64,
    /// Whether the caller records this trace.
    pub sampled: bool,
}

impl TraceContext {
    /// Begins a new trace.
    #[must_use]
    pub fn root(world: &dyn World, sampled: bool) -> Self {
        let trace_id = (u128::from(world.random()) << 64 | u128::from(world.random())).max(1);
        Self { trace_id, span_id: world.random().max(1), sampled }
    }

    /// A child span of this one in the same trace.
    #[must_use]
    pub fn child(self, world: &dyn World) -> Self {
        Self { span_id: world.random().max(1), ..self }
    }

    /// Parses a `traceparent` header; `None` when it is malformed or all zero.
    #[must_use]
    pub fn parse(header: &str) -> Option<Self> {
        let (fields, rest) = header.trim().as_bytes().split_first_chunk::<TRACEPARENT_BYTES>()?;
        let separators = [fields[2], fields[35], fields[52], *rest.first().unwrap_or(&b'-')];
        if separators != [b'-'; 4] {
            return None;
        }
        let version = lower_hex(&fields[..2])?;
        let trace_id =
            u128::from(lower_hex(&fields[3..19])?) << 64 | u128::from(lower_hex(&fields[19..35])?);
        let span_id = lower_hex(&fields[36..52])?;
        let flags = lower_hex(&fields[53..])?;
        let trailing = !rest.is_empty();
        // Version ff is forbidden; version 00 has exactly four fields, later ones may append more.
        if version == 0xff || (version == 0 && trailing) || trace_id == 0 || span_id == 0 {
            return None;
        }
        Some(Self { trace_id, span_id, sampled: flags & 1 == 1 })
    }

    /// The `traceparent` form, which is ASCII. Every forwarded request gets it, and a formatter would cost several times as much.
    #[must_use]
    pub fn traceparent(&self) -> [u8; TRACEPARENT_BYTES] {
        let mut text = *b"00-00000000000000000000000000000000-0000000000000000-00";
        write_hex(&mut text[3..35], &self.trace_id.to_be_bytes());
        write_hex(&mut text[36..52], &self.span_id.to_be_bytes());
        text[54] = b'0' + u8::from(self.sampled);
        text
    }
}

impl fmt::Display for TraceContext {
    /// Writes the `traceparent` form.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(str::from_utf8(&self.traceparent()).map_err(|_| fmt::Error)?)
    }
}

/// The value of each byte as a digit, or [`NO_DIGIT`].
const VALUES: [u8; 256] = {
    let mut values = [NO_DIGIT; 256];
    let mut value = 0;
    while value < DIGITS.len() {
        values[DIGITS[value] as usize] = value as u8;
        value += 1;
    }
    values
};
/// It has bits that no digit has.
const NO_DIGIT: u8 = 0xff;

/// The two digits of each byte.
const PAIRS: [[u8; 2]; 256] = {
    let mut pairs = [[0; 2]; 256];
    let mut byte = 0;
    while byte < pairs.len() {
        pairs[byte] = [DIGITS[byte >> 4], DIGITS[byte & 0xf]];
        byte += 1;
    }
    pairs
};

/// Fills `digits` with two hexadecimal digits for each of `bytes`.
fn write_hex(digits: &mut [u8], bytes: &[u8]) {
    for (pair, byte) in digits.as_chunks_mut().0.iter_mut().zip(bytes) {
        *pair = PAIRS[usize::from(*byte)];
    }
}

/// The number that at most 16 lower-case hexadecimal digits spell.
fn lower_hex(digits: &[u8]) -> Option<u64> {
    let mut number = 0;
    let mut all_bits = 0;
    for digit in digits {
        let value = VALUES[usize::from(*digit)];
        number = number << 4 | u64::from(value);
        all_bits |= value;
    }
    (all_bits != NO_DIGIT).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::TraceContext;

    #[test]
    fn a_changed_character_is_refused_unless_it_is_another_digit() {
        let good = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        for at in 0..good.len() {
            for other in ["-", "+", "A", "g", "/", ":", "`", "\u{e9}", "", "11"] {
                let text = [&good[..at], other, &good[at + 1..]].concat();
                assert_eq!(TraceContext::parse(&text).is_some(), text == good, "{text}");
            }
        }
        let later = good.replacen("00", "01", 1);
        assert_eq!(TraceContext::parse(&format!(" {later}-more ")), TraceContext::parse(good));
        assert_eq!(TraceContext::parse(&format!("{later}more")), None);
    }

    #[test]
    fn round_trip_and_refusals() {
        let good = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        assert_eq!(TraceContext::parse(good).unwrap().to_string(), good);
        for bad in [
            "",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-extra",
            "ff-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "00-4BF92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01",
        ] {
            assert_eq!(TraceContext::parse(bad), None, "{bad}");
        }
    }
}
