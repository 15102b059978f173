//! What is recorded of a span, and its JSON encoding in OTLP.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use serde_json::{Value, json};
use tracing::field::{Field, Visit};

use super::context::SpanContext;
use crate::text;

const VALUE_BYTES_MAX: usize = 1_000;
/// The field of `support/http/src/trace.rs`, which is the only one that OpenTelemetry wants as a number.
const HTTP_STATUS: &str = "http.response.status_code";
const SPAN_KIND_INTERNAL: u8 = 1;
const SPAN_KIND_SERVER: u8 = 2;
const STATUS_CODE_ERROR: u8 = 2;

/// What a span passes on to its children: its context and its `tracestate`.
pub(super) type Parent = (SpanContext, Option<Arc<str>>);

pub(super) struct SpanData {
    pub(super) name: &'static str,
    pub(super) context: SpanContext,
    /// The header `tracestate` with which the trace has entered this process.
    pub(super) state: Option<Arc<str>>,
    pub(super) parent_id: Option<u64>,
    pub(super) start: SystemTime,
    pub(super) end: SystemTime,
    pub(super) fields: Fields,
    pub(super) events: Vec<(SystemTime, Fields)>,
    pub(super) links: Vec<SpanContext>,
    pub(super) has_error: bool,
}

#[derive(Default)]
pub(super) struct Fields(pub(super) BTreeMap<&'static str, String>);

/// Returns the body of an export request.
pub(super) fn request(resource: &BTreeMap<String, String>, spans: &[SpanData]) -> String {
    let spans: Value = spans.iter().map(SpanData::encode).collect();
    let scope = json!({ "scope": { "name": "mobula" }, "spans": spans });
    let resource = json!({ "attributes": Value::from_iter(resource.iter().map(|(key, text)| attribute(key, text))) });
    json!({ "resourceSpans": [{ "resource": resource, "scopeSpans": [scope] }] }).to_string()
}

impl SpanData {
    pub(super) fn new(name: &'static str, context: SpanContext) -> Self {
        let now = SystemTime::now();
        Self {
            name,
            context,
            state: None,
            parent_id: None,
            start: now,
            end: now,
            fields: Fields::default(),
            events: Vec::new(),
            links: Vec::new(),
            has_error: false,
        }
    }

    pub(super) fn set_parent(&mut self, (parent, state): Parent) {
        self.state = state;
        self.context = SpanContext { span_id: self.context.span_id, ..parent };
        self.parent_id = Some(parent.span_id);
    }

    pub(super) fn remote_parent(&self) -> Option<Parent> {
        let context = SpanContext::parse(self.fields.0.get("traceparent")?)?;
        Some((context, self.fields.0.get("tracestate").map(|state| state.as_str().into())))
    }

    /// Returns the type of the actor, if this is the span of a handler.
    pub(super) fn handler(&self) -> Option<&str> {
        self.fields.0.get("kind").filter(|_| self.name == "handle").map(String::as_str)
    }

    fn encode(&self) -> Value {
        let mut span = encode_ids(&self.context);
        span["name"] = self.handler().map_or_else(|| self.name.into(), text::type_name).into();
        let is_server = self.remote_parent().is_some()
            || self.fields.0.get("otel.kind").is_some_and(|kind| kind == "server");
        span["kind"] = if is_server { SPAN_KIND_SERVER } else { SPAN_KIND_INTERNAL }.into();
        span["startTimeUnixNano"] = encode_time(self.start);
        span["endTimeUnixNano"] = encode_time(self.end);
        span["attributes"] = self.fields.encode();
        span["events"] = self.events.iter().map(encode_event).collect();
        span["links"] = self.links.iter().map(encode_ids).collect();
        if let Some(parent_id) = self.parent_id {
            span["parentSpanId"] = format!("{parent_id:016x}").into();
        }
        if let Some(state) = &self.state {
            span["traceState"] = (**state).into();
        }
        let status = self.fields.0.get(HTTP_STATUS).filter(|_| is_server);
        if self.has_error || status.is_some_and(|status| status.starts_with('5')) {
            span["status"] = json!({ "code": STATUS_CODE_ERROR });
        }
        span
    }
}

impl Fields {
    fn encode(&self) -> Value {
        self.0.iter().map(|(key, text)| attribute(key, text)).collect()
    }
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name(), value[..value.floor_char_boundary(VALUE_BYTES_MAX)].into());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

fn attribute(key: &str, text: &str) -> Value {
    let is_number = key == HTTP_STATUS && text.parse::<u16>().is_ok();
    let kind = if is_number { "intValue" } else { "stringValue" };
    json!({ "key": key, "value": { kind: text } })
}

fn encode_ids(SpanContext { trace_id, span_id, .. }: &SpanContext) -> Value {
    json!({ "traceId": format!("{trace_id:032x}"), "spanId": format!("{span_id:016x}") })
}

fn encode_event((time, fields): &(SystemTime, Fields)) -> Value {
    let name = fields.0.get("message").map_or("event", String::as_str);
    json!({ "timeUnixNano": encode_time(*time), "name": name, "attributes": fields.encode() })
}

fn encode_time(time: SystemTime) -> Value {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos().to_string().into()
}
