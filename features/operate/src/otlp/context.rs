//! The identity of a span, in the format of the W3C header `traceparent`.

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SpanContext {
    pub(super) trace_id: u128,
    pub(super) span_id: u64,
    pub(super) sampled: bool,
}

impl SpanContext {
    /// Begins a trace, which is sampled with the probability `ratio`.
    pub(super) fn root(ratio: f64) -> Self {
        let (trace_id, span_id) = (fastrand::u128(1..), fastrand::u64(1..));
        Self { trace_id, span_id, sampled: false }.sampled_with(ratio)
    }

    /// The random end of the id decides, so that all processes with one ratio export the same traces.
    pub(super) fn sampled_with(self, ratio: f64) -> Self {
        Self { sampled: f64::from(self.trace_id as u32) < ratio * 2_f64.powi(32), ..self }
    }

    pub(super) fn parse(traceparent: &str) -> Option<Self> {
        let mut fields = traceparent.split('-');
        let mut hex = |digits| {
            let is_hex =
                |field: &&str| field.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'));
            let field = fields.next().filter(|field| field.len() == digits).filter(is_hex)?;
            u128::from_str_radix(field, 16).ok()
        };
        let (version, trace_id, span_id, flags) = (hex(2)?, hex(32)?, hex(16)? as u64, hex(2)?);
        // Later versions may append fields, and the last version is reserved as invalid.
        if version == 0xff || (version == 0 && fields.next().is_some()) {
            return None;
        }
        (trace_id != 0 && span_id != 0).then_some(Self {
            trace_id,
            span_id,
            sampled: flags & 1 == 1,
        })
    }
}

impl fmt::Display for SpanContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{:032x}-{:016x}-{:02x}", self.trace_id, self.span_id, u8::from(self.sampled))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_header_is_accepted() {
        let context = SpanContext { trace_id: 1, span_id: u64::MAX, sampled: true };
        let header = context.to_string();
        assert_eq!(SpanContext::parse(&header), Some(context));
        for length in 0..header.len() {
            assert_eq!(SpanContext::parse(&header[..length]), None);
        }
        assert_eq!(SpanContext::parse(&header.replace('f', "0")), None);
    }

    #[test]
    fn a_later_version_may_have_more_fields() {
        let context = SpanContext { trace_id: 1, span_id: 2, sampled: true };
        let with = |version: &str, end: &str| {
            SpanContext::parse(&format!("{version}{}{end}", &context.to_string()[2..]))
        };
        assert_eq!([with("01", ""), with("cc", "-more")], [Some(context); 2]);
        assert_eq!(
            [with("00", "-more"), with("cc", "more"), with("ff", ""), with("+1", "")],
            [None; 4]
        );
    }
}
