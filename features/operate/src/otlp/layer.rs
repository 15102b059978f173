//! Gives each `tracing` span a span of OpenTelemetry.
//!
//! The layer of `tracing-opentelemetry` takes a parent neither from a field nor from the sender of a cast.

use opentelemetry::propagation::{Extractor, TextMapPropagator};
use opentelemetry::trace::{
    Span as _, SpanBuilder, SpanContext, SpanKind, Status, TraceContextExt,
};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{SdkTracer, Span};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Registry;
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::{LookupSpan, SpanRef};

use super::fields::{Fields, HTTP_STATUS};
use crate::text;

/// A `tracing` layer that records spans for an [`OtlpExporter`](crate::OtlpExporter).
///
/// A span that is created with a field `traceparent` continues the trace of that W3C header, and
/// passes on its field `tracestate`.
#[derive(Debug)]
pub struct OtlpLayer {
    pub(super) tracer: SdkTracer,
}

struct Started {
    span: Span,
    /// They become attributes at the end, since a field can be recorded again.
    fields: Fields,
    is_server: bool,
}

/// The handler of a cast. In `tracing` it only follows from its sender, since it would keep a parent open.
struct AwaitsSender(Fields);

impl OtlpLayer {
    fn start<'a>(
        &self,
        span: &SpanRef<'a, impl LookupSpan<'a>>,
        fields: Fields,
        parent: Option<SpanContext>,
    ) {
        let empty = opentelemetry::Context::new();
        let remote = TraceContextPropagator::new().extract_with_context(&empty, &fields);
        let is_server = remote.has_active_span() || fields.get("otel.kind") == Some("server");
        let parent = match parent {
            Some(parent) if !remote.has_active_span() => empty.with_remote_span_context(parent),
            _ => remote,
        };
        let builder = match actor_type(span.name(), &fields) {
            Some(actor) => SpanBuilder::from_name(text::type_name(actor)),
            None => SpanBuilder::from_name(span.name()),
        };
        let kind = if is_server { SpanKind::Server } else { SpanKind::Internal };
        let started = builder.with_kind(kind).start_with_context(&self.tracer, &parent);
        span.extensions_mut().replace(Started { span: started, fields, is_server });
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for OtlpLayer {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, ctx: Context<'_, S>) {
        let Some(span) = ctx.span(id) else { return };
        let mut fields = Fields::default();
        attributes.record(&mut fields);
        if attributes.is_root() && actor_type(span.name(), &fields).is_some() {
            span.extensions_mut().replace(AwaitsSender(fields));
        } else {
            self.start(&span, fields, context_of(span.parent()));
        }
    }

    fn on_follows_from(&self, id: &Id, cause: &Id, ctx: Context<'_, S>) {
        let (Some(span), Some(cause)) = (ctx.span(id), context_of(ctx.span(cause))) else { return };
        let waiting = span.extensions_mut().remove();
        match waiting {
            Some(AwaitsSender(fields)) => self.start(&span, fields, Some(cause)),
            None => update(Some(span), |started| started.span.add_link(cause, Vec::new())),
        }
    }

    fn on_enter(&self, id: &Id, ctx: Context<'_, S>) {
        let Some(span) = ctx.span(id) else { return };
        let waiting = span.extensions_mut().remove();
        // A filter has hidden the sender from this layer.
        if let Some(AwaitsSender(fields)) = waiting {
            self.start(&span, fields, None);
        }
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, ctx: Context<'_, S>) {
        let mut fields = Fields::default();
        values.record(&mut fields);
        update(ctx.span(id), |started| started.fields.0.extend(fields.0));
    }

    fn on_event(&self, event: &Event<'_>, ctx: Context<'_, S>) {
        let Some(span) = ctx.event_span(event) else { return };
        let mut fields = Fields::default();
        event.record(&mut fields);
        update(Some(span), |started| {
            if *event.metadata().level() == Level::ERROR {
                started.span.set_status(Status::error(""));
            }
            let name = fields.get("message").unwrap_or("event").to_owned();
            started.span.add_event(name, fields.into_attributes().collect());
        });
    }

    fn on_close(&self, id: Id, ctx: Context<'_, S>) {
        let started = ctx.span(&id).and_then(|span| span.extensions_mut().remove());
        let Some(Started { mut span, fields, is_server }) = started else { return };
        if is_server && fields.get(HTTP_STATUS).is_some_and(|status| status.starts_with('5')) {
            span.set_status(Status::error(""));
        }
        span.set_attributes(fields.into_attributes());
        span.end();
    }
}

/// Returns the W3C header `traceparent` for the current span, with which another service can
/// continue its trace. Returns `None` outside of a span, and without an [`OtlpLayer`].
#[must_use]
pub fn traceparent() -> Option<String> {
    let span = current()?;
    Some(format!("00-{}-{}-{:02x}", span.trace_id(), span.span_id(), span.trace_flags()))
}

/// Returns the W3C header `tracestate` to send along with [`traceparent`]: the one with which the
/// trace of the current span has entered this process, if any.
#[must_use]
pub fn tracestate() -> Option<String> {
    Some(current()?.trace_state().header()).filter(|state| !state.is_empty())
}

fn current() -> Option<SpanContext> {
    tracing::Span::current().with_subscriber(|(id, dispatch)| {
        context_of(dispatch.downcast_ref::<Registry>()?.span(id))
    })?
}

/// Returns the type of the actor, if this is the span of a handler.
fn actor_type<'a>(span_name: &str, fields: &'a Fields) -> Option<&'a str> {
    fields.get("kind").filter(|_| span_name == "handle")
}

fn context_of<'a>(span: Option<SpanRef<'a, impl LookupSpan<'a>>>) -> Option<SpanContext> {
    span?.extensions().get::<Started>().map(|started| started.span.span_context().clone())
}

fn update<'a>(span: Option<SpanRef<'a, impl LookupSpan<'a>>>, change: impl FnOnce(&mut Started)) {
    if let Some(span) = span
        && let Some(started) = span.extensions_mut().get_mut()
    {
        change(started);
    }
}
