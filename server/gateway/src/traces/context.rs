//! Reads the W3C trace context that a message carries.

use std::collections::BTreeMap;

/// The tag, and the HTTP header, with the trace id and the id of the sender's span.
pub const TRACEPARENT: &str = "traceparent";
/// The tag, and the HTTP header, with the data of tracing vendors.
pub const TRACESTATE: &str = "tracestate";
/// A longer `tracestate` is ignored. The standard requires support for this length.
pub(crate) const MAX_TRACESTATE_BYTES: usize = 512;
/// A request's `Span` field is not parsed if it is longer. It may hold up to 8 KiB of baggage besides the context.
const MAX_SPAN_FIELD_BYTES: usize = 16 * 1024;

/// The position of a message in a trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceContext {
    /// The id of the trace.
    pub trace_id: u128,
    /// The id of the sender's span.
    pub span_id: u64,
    /// Whether the sender records the trace.
    pub is_sampled: bool,
    /// The `tracestate`; empty if there is none.
    pub state: String,
}

impl TraceContext {
    /// Parses a `traceparent` and a `tracestate`. Returns `None` if the former is invalid.
    #[must_use]
    pub fn parse(parent: &str, state: &str) -> Option<Self> {
        let mut fields = parent.trim().split('-');
        let mut hex = |digits: usize| {
            let field = fields.next().filter(|field| field.len() == digits)?;
            let is_lowercase_hex = field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
            u128::from_str_radix(field, 16).ok().filter(|_| is_lowercase_hex)
        };
        let version = hex(2)?;
        let trace_id = hex(32)?;
        let span_id = u64::try_from(hex(16)?).ok()?;
        let flags = hex(2)?;
        // Later versions may append fields.
        if version == 0xff || (version == 0 && fields.next().is_some()) || trace_id == 0 || span_id == 0 {
            return None;
        }
        let state = if state.len() > MAX_TRACESTATE_BYTES { "" } else { state.trim() };
        Some(Self { trace_id, span_id, is_sampled: flags & 1 == 1, state: state.to_owned() })
    }

    /// Returns the context in a message's tags.
    #[must_use]
    pub fn from_tags(tags: &BTreeMap<String, String>) -> Option<Self> {
        Self::parse(tags.get(TRACEPARENT)?, tags.get(TRACESTATE).map_or("", String::as_str))
    }

    /// Returns the context in a request's tags, or else in its `Span` field. There the Python SDK writes a JSON object,
    /// and the C# SDK writes two lines.
    pub(super) fn from_request(tags: &BTreeMap<String, String>, span: &[u8]) -> Option<Self> {
        Self::from_tags(tags).or_else(|| {
            let text = std::str::from_utf8(span).ok().filter(|text| text.len() <= MAX_SPAN_FIELD_BYTES)?;
            if text.starts_with('{') {
                return Self::from_tags(&serde_json::from_str(text).ok()?);
            }
            let (parent, state) = text.split_once('\n').unwrap_or((text, ""));
            Self::parse(parent, state)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
    const SPAN: &str = "00f067aa0ba902b7";

    fn context(is_sampled: bool, state: &str) -> Option<TraceContext> {
        let trace_id = 0x0af7_6519_16cd_43dd_8448_eb21_1c80_319c;
        let span_id = 0x00f0_67aa_0ba9_02b7;
        Some(TraceContext { trace_id, span_id, is_sampled, state: state.to_owned() })
    }

    #[test]
    fn only_a_valid_traceparent_gives_a_context() {
        let rows = [
            (format!("00-{TRACE}-{SPAN}-01"), context(true, "")),
            (format!("00-{TRACE}-{SPAN}-03"), context(true, "")),
            (format!("00-{TRACE}-{SPAN}-02"), context(false, "")),
            (format!("01-{TRACE}-{SPAN}-01-later"), context(true, "")),
            (format!("00-{TRACE}-{SPAN}-01-later"), None),
            (format!("ff-{TRACE}-{SPAN}-01"), None),
            (format!("00-{TRACE}-{SPAN}"), None),
            (format!("00-{}-{SPAN}-01", TRACE.to_uppercase()), None),
            (format!("00-{}-{SPAN}-01", &TRACE[1..]), None),
            (format!("00-+{}-{SPAN}-01", &TRACE[1..]), None),
            (format!("00-{:032}-{SPAN}-01", 0), None),
            (format!("00-{TRACE}-{:016}-01", 0), None),
            (String::new(), None),
        ];
        for (parent, expected) in rows {
            assert_eq!(TraceContext::parse(&parent, ""), expected, "{parent}");
        }
        let long = "a".repeat(MAX_TRACESTATE_BYTES + 1);
        assert_eq!(TraceContext::parse(&format!("00-{TRACE}-{SPAN}-01"), &long), context(true, ""));
    }

    #[test]
    fn the_tag_of_a_request_takes_precedence_over_its_span_field() {
        let parent = format!("00-{TRACE}-{SPAN}-01");
        let rows = [
            (format!(r#"{{"traceparent": "{parent}", "tracestate": "a=b"}}"#), context(true, "a=b")),
            (format!("{parent}\na=b"), context(true, "a=b")),
            (parent.clone(), context(true, "")),
            (format!("{parent}\n{}", "a".repeat(MAX_SPAN_FIELD_BYTES)), None),
            ("{".to_owned(), None),
        ];
        for (span, expected) in rows {
            assert_eq!(TraceContext::from_request(&BTreeMap::new(), span.as_bytes()), expected, "{span}");
        }
        let tags = [(TRACEPARENT.to_owned(), format!("00-{TRACE}-{SPAN}-00"))].into();
        assert_eq!(TraceContext::from_request(&tags, parent.as_bytes()), context(false, ""));
    }
}
