//! How the log of a node is written to standard error.

use std::fmt;

use mobula_actors::observe::current_actor;
use mobula_node::NodeConfig;
use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::{Format, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use crate::error::{OperateError, Result};
use crate::report::now_us;
use crate::text;

const VARIABLE: &str = "MOBULA_LOG_FORMAT";

/// With JSON, each record is one object on one line, also if it has a traceback.
pub(crate) enum LogFormat {
    Text(Format),
    Json,
}

#[derive(Default)]
struct JsonFields(Map<String, Value>);

impl LogFormat {
    pub(crate) fn from_env() -> Result<Self> {
        match NodeConfig::variable(VARIABLE).as_deref() {
            None | Some("text") => Ok(Self::Text(Format::default())),
            Some("json") => Ok(Self::Json),
            Some(other) => {
                Err(OperateError::new(format!("{VARIABLE} must be text or json, not {other:?}")))
            }
        }
    }
}

impl<S, N> FormatEvent<S, N> for LogFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        if let Self::Text(format) = self {
            return format.format_event(context, writer, event);
        }
        let mut fields = JsonFields::default();
        fields.0.extend(current_actor().map(|actor| ("actor".into(), actor.to_string().into())));
        event.record(&mut fields);
        fields.0.insert("time".into(), text::date(now_us()).into());
        fields.0.insert("level".into(), event.metadata().level().as_str().into());
        fields.0.insert("target".into(), event.metadata().target().into());
        writeln!(writer, "{}", Value::Object(fields.0))
    }
}

impl JsonFields {
    fn set(&mut self, field: &Field, value: impl Into<Value>) {
        self.0.insert(field.name().into(), value.into());
    }
}

impl Visit for JsonFields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.set(field, format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.set(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.set(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.set(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.set(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.set(field, value);
    }
}
