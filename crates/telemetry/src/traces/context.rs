//! The `traceparent` header of W3C Trace Context (<https://www.w3.org/TR/trace-context/>, section 3).

use http::{HeaderMap, HeaderName, HeaderValue};
use rand::RngExt as _;

/// The header that propagates the caller's span.
pub const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// Length of `VERSION-TRACE-PARENT-FLAGS` in bytes.
const LENGTH: usize = 55;

/// The only flag in use.
const SAMPLED: u64 = 1;

/// The identity of a span within a trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Context {
    /// The trace ID, shared by all spans of a request. Never 0.
    pub trace: u128,
    /// The span ID. Never 0.
    pub span: u64,
    /// Whether the trace is recorded, as decided at its root.
    pub sampled: bool,
}

impl Context {
    /// The caller's span. Returns `None` if `traceparent` is missing, invalid or repeated.
    pub fn of(headers: &HeaderMap) -> Option<Context> {
        let mut all = headers.get_all(TRACEPARENT).into_iter();
        match (all.next(), all.next()) {
            (Some(value), None) => Context::read(value.as_bytes()),
            _ => None,
        }
    }

    /// The request's trace ID as 32 hexadecimal digits, for logs.
    pub fn trace_id(headers: &HeaderMap) -> Option<&str> {
        Context::of(headers)?;
        headers.get(TRACEPARENT)?.to_str().ok()?.get(3..35)
    }

    fn read(value: &[u8]) -> Option<Context> {
        let version = value.get(..2)?;
        let rest = value.get(LENGTH..)?;
        // Future versions may append fields.
        let valid = match version {
            b"00" => rest.is_empty(),
            b"ff" => false,
            _ => parse_hex(version).is_some() && matches!(rest, [] | [b'-', ..]),
        };
        let dashes = [2, 35, 52].iter().all(|at| value[*at] == b'-');
        if !valid || !dashes {
            return None;
        }
        let trace = u128::from(parse_hex(&value[3..19])?) << 64 | u128::from(parse_hex(&value[19..35])?);
        let span = parse_hex(&value[36..52])?;
        let flags = parse_hex(&value[53..55])?;
        (trace != 0 && span != 0).then_some(Context { trace, span, sampled: flags & SAMPLED != 0 })
    }

    /// Formats the context as a `traceparent` value.
    pub fn write(&self) -> HeaderValue {
        let mut text = *b"00-TTTTTTTTTTTTTTTTTTTTTTTTTTTTTTTT-SSSSSSSSSSSSSSSS-00";
        write_hex(&mut text[3..19], (self.trace >> 64) as u64);
        write_hex(&mut text[19..35], self.trace as u64);
        write_hex(&mut text[36..52], self.span);
        write_hex(&mut text[53..], if self.sampled { SAMPLED } else { 0 });
        HeaderValue::from_bytes(&text).expect("hexadecimal digits are a valid header value")
    }

    /// The root span of a new sampled trace. `low` is the lower half of the trace ID.
    pub(super) fn root(low: u64) -> Context {
        Context { trace: u128::from(id()) << 64 | u128::from(low), span: id(), sampled: true }
    }

    /// A new span of the same trace.
    pub(super) fn child(&self) -> Context {
        Context { span: id(), ..*self }
    }
}

fn id() -> u64 {
    rand::rng().random_range(1..=u64::MAX)
}

// Handwritten because these run on every request when tracing is on. `from_str_radix` and `format!` are several times
// slower.

/// Parses up to 16 lowercase hexadecimal digits.
fn parse_hex(digits: &[u8]) -> Option<u64> {
    digits.iter().try_fold(0, |number, digit| {
        let value = match digit {
            b'0'..=b'9' => digit - b'0',
            b'a'..=b'f' => digit - b'a' + 10,
            _ => return None,
        };
        Some(number << 4 | u64::from(value))
    })
}

/// Fills `text` with the low hexadecimal digits of `number`.
fn write_hex(text: &mut [u8], mut number: u64) {
    for digit in text.iter_mut().rev() {
        *digit = b"0123456789abcdef"[(number & 15) as usize];
        number >>= 4;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn traceparent_round_trips() {
        let context = Context::read(VALID.as_bytes()).expect("the W3C example is valid");
        assert_eq!((context.trace, context.sampled), (0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736, true));
        assert_eq!(context.write(), VALID);
        let child = context.child();
        assert_eq!((child.trace, child.sampled), (context.trace, true));
        assert_ne!(child.span, context.span);
        assert_eq!(Context::read(child.write().as_bytes()), Some(child));
        let unsampled = Context { sampled: false, ..child };
        assert_eq!(Context::read(unsampled.write().as_bytes()), Some(unsampled));
    }

    #[test]
    fn future_version_is_parsed_by_known_prefix() {
        let later = VALID.replacen("00", "01", 1);
        assert!(Context::read(later.as_bytes()).is_some());
        assert!(Context::read(format!("{later}-more").as_bytes()).is_some());
        assert_eq!(Context::read(format!("{later}more").as_bytes()), None);
    }

    #[test]
    fn invalid_traceparent_is_ignored() {
        assert_eq!(Context::read(format!("{VALID}-").as_bytes()), None);
        assert_eq!(Context::read(VALID.to_uppercase().as_bytes()), None);
        assert_eq!(Context::read(VALID.replacen("00", "ff", 1).as_bytes()), None);
        assert_eq!(Context::read(b"00-00000000000000000000000000000000-00f067aa0ba902b7-01"), None);
        assert_eq!(Context::read(b"00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01"), None);
        for end in 0..VALID.len() {
            assert_eq!(Context::read(&VALID.as_bytes()[..end]), None, "{end} bytes");
        }
        for at in 0..VALID.len() {
            let mut bytes = VALID.as_bytes().to_vec();
            bytes[at] = b'_';
            assert_eq!(Context::read(&bytes), None, "byte {at}");
        }
        let mut two = HeaderMap::new();
        two.append(TRACEPARENT, HeaderValue::from_static(VALID));
        assert!(Context::of(&two).is_some());
        assert_eq!(Context::trace_id(&two), Some("4bf92f3577b34da6a3ce929d0e0e4736"));
        two.append(TRACEPARENT, HeaderValue::from_static(VALID));
        assert_eq!((Context::of(&two), Context::trace_id(&two)), (None, None));
    }
}
