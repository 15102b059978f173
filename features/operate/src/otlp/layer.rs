//! Assigns `tracing` spans to traces, and queues them for export when they close.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Span, Subscriber};
use tracing_subscriber::Registry;
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::{LookupSpan, SpanRef};

use super::context::SpanContext;
use super::queue::Queue;
use super::span::{Fields, Parent, SpanData};
use super::variables::Sampler;

const EVENTS_MAX: usize = 32;
const LINKS_MAX: usize = 128;

/// A `tracing` layer that records spans for an [`OtlpExporter`](crate::OtlpExporter).
///
/// A span that is created with a field `traceparent` continues the trace of that W3C header, and
/// passes on its field `tracestate`.
pub struct OtlpLayer {
    pub(super) queue: Arc<Queue>,
    pub(super) sampler: Sampler,
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for OtlpLayer {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, ctx: Context<'_, S>) {
        let Some(span) = ctx.span(id) else { return };
        let mut data = SpanData::new(span.name(), SpanContext::root(self.sampler.ratio));
        attributes.record(&mut data.fields);
        if let Some(parent) = data.remote_parent().or_else(|| context_of(span.parent())) {
            data.set_parent(parent);
        }
        if !self.sampler.follows_parent {
            data.context = data.context.sampled_with(self.sampler.ratio);
        }
        span.extensions_mut().replace(data);
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, ctx: Context<'_, S>) {
        let mut fields = Fields::default();
        values.record(&mut fields);
        update(ctx.span(id), |data| data.fields.0.extend(fields.0));
    }

    fn on_follows_from(&self, id: &Id, cause: &Id, ctx: Context<'_, S>) {
        let Some(cause) = context_of(ctx.span(cause)) else { return };
        update(ctx.span(id), |data| {
            // In `tracing`, the handler of a cast has no parent, which it would keep open.
            if data.parent_id.is_none() && data.handler().is_some() {
                data.set_parent(cause);
            } else if data.links.len() < LINKS_MAX {
                data.links.push(cause.0);
            }
        });
    }

    fn on_event(&self, event: &Event<'_>, ctx: Context<'_, S>) {
        let Some(span) = ctx.event_span(event) else { return };
        let mut fields = Fields::default();
        event.record(&mut fields);
        update(Some(span), |data| {
            data.has_error |= *event.metadata().level() == Level::ERROR;
            if data.events.len() < EVENTS_MAX {
                data.events.push((SystemTime::now(), fields));
            }
        });
    }

    fn on_close(&self, id: Id, ctx: Context<'_, S>) {
        let data = ctx.span(&id).and_then(|span| span.extensions_mut().remove::<SpanData>());
        if let Some(data) = data.filter(|data| data.context.sampled) {
            self.queue.push(SpanData { end: SystemTime::now(), ..data });
        }
    }
}

impl fmt::Debug for OtlpLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OtlpLayer").finish_non_exhaustive()
    }
}

/// Returns the W3C header `traceparent` for the current span, with which another service can
/// continue its trace. Returns `None` outside of a span, and without an [`OtlpLayer`].
#[must_use]
pub fn traceparent() -> Option<String> {
    current().map(|(context, _)| context.to_string())
}

/// Returns the W3C header `tracestate` to send along with [`traceparent`]: the one with which the
/// trace of the current span has entered this process, if any.
#[must_use]
pub fn tracestate() -> Option<String> {
    current()?.1.map(|state| state.to_string())
}

fn current() -> Option<Parent> {
    Span::current().with_subscriber(|(id, dispatch)| {
        context_of(dispatch.downcast_ref::<Registry>()?.span(id))
    })?
}

fn context_of<'a>(span: Option<SpanRef<'a, impl LookupSpan<'a>>>) -> Option<Parent> {
    span?.extensions().get::<SpanData>().map(|data| (data.context, data.state.clone()))
}

fn update<'a>(span: Option<SpanRef<'a, impl LookupSpan<'a>>>, change: impl FnOnce(&mut SpanData)) {
    if let Some(span) = span
        && let Some(data) = span.extensions_mut().get_mut()
    {
        change(data);
    }
}
