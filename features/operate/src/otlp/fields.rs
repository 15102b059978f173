//! The fields of a `tracing` span or event, as attributes of OpenTelemetry.

use std::collections::BTreeMap;
use std::fmt;

use opentelemetry::KeyValue;
use opentelemetry::propagation::Extractor;
use tracing::field::{Field, Visit};

const VALUE_BYTES_MAX: usize = 1_000;
/// The field of `support/http/src/trace.rs`, which is the only one that OpenTelemetry wants as a number.
pub(super) const HTTP_STATUS: &str = "http.response.status_code";

#[derive(Default)]
pub(super) struct Fields(pub(super) BTreeMap<&'static str, String>);

impl Fields {
    pub(super) fn into_attributes(self) -> impl Iterator<Item = KeyValue> {
        self.0.into_iter().map(|(key, text)| match text.parse::<i64>() {
            Ok(number) if key == HTTP_STATUS => KeyValue::new(key, number),
            _ => KeyValue::new(key, text),
        })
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

impl Extractor for Fields {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().copied().collect()
    }
}
