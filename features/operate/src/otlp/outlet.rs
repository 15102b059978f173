//! Connects the layer to the export, which begins later and ends earlier than the layer.

use std::sync::Arc;
use std::time::Duration;

use opentelemetry::Context;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{BatchSpanProcessor, Span, SpanData, SpanProcessor};
use parking_lot::RwLock;

/// Passes spans on while the node runs. The node also flushes them, as it stops.
#[derive(Clone, Debug, Default)]
pub(super) struct Outlet(pub(super) Arc<RwLock<Option<BatchSpanProcessor>>>);

impl SpanProcessor for Outlet {
    fn on_start(&self, _: &mut Span, _: &Context) {}

    fn on_end(&self, span: SpanData) {
        if let Some(export) = &*self.0.read() {
            export.on_end(span);
        }
    }

    fn force_flush(&self) -> OTelSdkResult {
        Ok(())
    }

    fn shutdown_with_timeout(&self, _: Duration) -> OTelSdkResult {
        Ok(())
    }
}
