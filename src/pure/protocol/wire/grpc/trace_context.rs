//! Parses `traceparent` and `tracestate` (W3C Trace Context), which name the client span that a request belongs
//! to. Accepts the same input as OpenTelemetry's Go library, which etcd uses.

use etchd_stdx::limits::traces::{STATE_BYTES_MAX, STATE_MEMBERS_MAX};

/// The span of a client that a request belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TraceContext {
    /// The id of the trace. It is not zero.
    pub trace_id: [u8; 16],
    /// The id of the client's span. It is not zero.
    pub span_id: [u8; 8],
    /// The flags [`SAMPLED`] and [`RANDOM`].
    pub flags: u8,
    /// Vendor-specific trace data in `tracestate` format; empty if the client sent nothing valid.
    pub state: Box<str>,
}

/// The flag of a trace whose spans are recorded.
pub const SAMPLED: u8 = 1;
/// The flag of a trace whose id is random.
pub const RANDOM: u8 = 2;

impl TraceContext {
    /// Parses the values of `traceparent` and `tracestate`, which may be empty. Returns `None` if `parent` is
    /// invalid. The request then starts a new trace.
    pub fn parse(parent: &[u8], state: &[u8]) -> Option<TraceContext> {
        let mut parts = parent.split(|byte| *byte == b'-');
        let [version] = decode_hex(parts.next()?)?;
        let trace_id: [u8; 16] = decode_hex(parts.next()?)?;
        let span_id: [u8; 8] = decode_hex(parts.next()?)?;
        let [flags] = decode_hex(parts.next()?)?;
        // Later versions may have further parts and flags. Version 255 is forbidden.
        let is_known = version != 0 || parts.next().is_none() && flags <= (SAMPLED | RANDOM);
        if version == 255 || !is_known || trace_id == [0; 16] || span_id == [0; 8] {
            return None;
        }
        let state = parse_state(state).unwrap_or_default().into();
        Some(TraceContext { trace_id, span_id, flags: flags & (SAMPLED | RANDOM), state })
    }
}

/// Decodes exactly `2 * N` lower-case hexadecimal digits; `None` for anything else.
fn decode_hex<const N: usize>(digits: &[u8]) -> Option<[u8; N]> {
    let digit = |byte: u8| match byte {
        b'0'..=b'9' => Some(byte - b'0'),
        b'a'..=b'f' => Some(byte - b'a' + 10),
        _ => None,
    };
    if digits.len() != 2 * N {
        return None;
    }
    let mut bytes = [0; N];
    for (byte, pair) in bytes.iter_mut().zip(digits.as_chunks::<2>().0) {
        *byte = digit(pair[0])? << 4 | digit(pair[1])?;
    }
    Some(bytes)
}

/// Validates the `tracestate` list and trims its members. One invalid member invalidates the whole list.
fn parse_state(state: &[u8]) -> Option<String> {
    if state.len() > STATE_BYTES_MAX {
        return None;
    }
    let state = std::str::from_utf8(state).ok()?;
    let mut members: Vec<(&str, &str)> = Vec::new();
    for member in state.split(',').filter(|member| !member.is_empty()) {
        let (key, value) = member.split_once('=')?;
        let (key, value) = (key.trim_start_matches([' ', '\t']), value.trim_end_matches([' ', '\t']));
        let is_new = members.iter().all(|(other, _)| *other != key);
        if !is_new || !is_state_key(key) || !is_state_value(value) || members.len() == STATE_MEMBERS_MAX {
            return None;
        }
        members.push((key, value));
    }
    let members: Vec<String> = members.into_iter().map(|(key, value)| format!("{key}={value}")).collect();
    Some(members.join(","))
}

/// True for a valid `tracestate` key, `vendor` or `tenant@vendor`. The length limits are the specification's.
fn is_state_key(key: &str) -> bool {
    let is_part = |part: &str, bytes_max: usize| {
        let rest = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-' | b'*' | b'/');
        !part.is_empty() && part.len() <= bytes_max && part.bytes().all(rest)
    };
    let is_letter = |part: &str| part.starts_with(|first: char| first.is_ascii_lowercase());
    let is_digit = |part: &str| part.starts_with(|first: char| first.is_ascii_digit());
    match key.split_once('@') {
        None => is_part(key, 256) && is_letter(key),
        Some((tenant, vendor)) => {
            is_part(tenant, 241)
                && (is_letter(tenant) || is_digit(tenant))
                && is_part(vendor, 14)
                && is_letter(vendor)
        }
    }
}

/// True for a valid `tracestate` value: 1 to 256 printable ASCII characters other than `=`.
fn is_state_value(value: &str) -> bool {
    let is_valid = |byte: u8| matches!(byte, b' '..=b'~') && byte != b'=';
    !value.is_empty() && value.len() <= 256 && value.bytes().all(is_valid)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
    const SPAN: &str = "b7ad6b7169203331";

    fn parse(parent: &str) -> Option<TraceContext> {
        TraceContext::parse(parent.as_bytes(), b"")
    }

    #[test]
    fn parents_are_read_as_by_the_library_for_go() {
        let context = parse(&format!("00-{TRACE}-{SPAN}-01")).expect("valid");
        assert_eq!((context.trace_id[0], context.trace_id[15]), (0x0a, 0x9c));
        assert_eq!((context.span_id[0], context.span_id[7]), (0xb7, 0x31));
        assert_eq!((context.flags, &*context.state), (SAMPLED, ""));
        assert_eq!(parse(&format!("00-{TRACE}-{SPAN}-03")).expect("valid").flags, SAMPLED | RANDOM);
        let later = parse(&format!("cc-{TRACE}-{SPAN}-ff-more-to-come")).expect("a later version");
        assert_eq!(later.flags, SAMPLED | RANDOM);
        let zeros = "0".repeat(32);
        for bad in [
            String::new(),
            format!("00-{TRACE}-{SPAN}"),
            format!("00-{TRACE}-{SPAN}-01-"),
            format!("00-{TRACE}-{SPAN}-04"),
            format!("00-{TRACE}-{SPAN}-1"),
            format!("ff-{TRACE}-{SPAN}-01"),
            format!("00-{zeros}-{SPAN}-01"),
            format!("00-{TRACE}-{}-01", &zeros[..16]),
            format!("00-{}-{SPAN}-01", TRACE.to_uppercase()),
            format!("00-{}-{SPAN}-01", &TRACE[1..]),
            format!("00_{TRACE}-{SPAN}-01"),
        ] {
            assert_eq!(parse(&bad), None, "{bad:?}");
        }
    }

    #[test]
    fn a_state_counts_only_if_it_is_valid() {
        let parent = format!("00-{TRACE}-{SPAN}-01");
        let state = |state: &str| {
            TraceContext::parse(parent.as_bytes(), state.as_bytes()).expect("valid").state.into_string()
        };
        assert_eq!(
            state("rojo=00f067aa0ba902b7,, \tcongo=t61rcWkgMzE \t"),
            "rojo=00f067aa0ba902b7,congo=t61rcWkgMzE"
        );
        assert_eq!(state("9tenant@vendor=a b"), "9tenant@vendor=a b");
        let many: Vec<String> = (0..33).map(|number| format!("a{number}=1")).collect();
        assert_eq!(state(&many[..32].join(",")), many[..32].join(","));
        let long = format!("a={}", "x".repeat(257));
        for bad in ["a", "A=1", "9a=1", "a=", "a=1,a=2", "a=b=c", "a=\u{e9}", "a@9=1", &many.join(","), &long]
        {
            assert_eq!(state(bad), "", "{bad:?}");
        }
    }
}
