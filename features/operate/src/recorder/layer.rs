//! Records `tracing` events in the log of a node.

use std::fmt;
use std::sync::Arc;

use mobula_actors::observe::current_actor;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

use super::log::Log;
use crate::report::Level;
use crate::text;

const OWNER_BYTES_MAX: usize = 160;
/// The target of events that are only printed, because the log has them even without this layer.
pub(super) const RECORDED_ALREADY: &str = "mobula::members";

/// A `tracing` layer that records events for the dashboard and for `mobula logs`; see
/// [`Recorder::log_layer`](crate::Recorder::log_layer).
///
/// An event belongs to the actor whose id is in its field `actor`, or else to the running actor. The
/// output of a Python process also belongs to its owner, such as a service.
#[derive(Clone, Debug)]
pub struct LogLayer(Arc<Log>);

impl LogLayer {
    pub(super) fn new(log: Arc<Log>) -> Self {
        Self(log)
    }
}

impl<S: Subscriber> Layer<S> for LogLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if event.metadata().target() == RECORDED_ALREADY {
            return;
        }
        // All that libp2p says at this level is the key of the node, in a form that no page has.
        if event.metadata().target() == "libp2p_swarm"
            && *event.metadata().level() == tracing::Level::INFO
        {
            return;
        }
        let actor = current_actor().map(|actor| actor.to_string());
        let is_of_mobula = ["mobula::output", "mobula::process", "mobula::python"]
            .contains(&event.metadata().target());
        let mut fields = Fields { is_of_mobula, actor, ..Fields::default() };
        event.record(&mut fields);
        let Fields { actor, owner, parts, .. } = fields;
        let level = match *event.metadata().level() {
            tracing::Level::ERROR => Level::Error,
            tracing::Level::WARN => Level::Warning,
            tracing::Level::INFO => Level::Info,
            _ => Level::Debug,
        };
        let names = match (owner, actor) {
            (Some(mut owner), Some(actor)) => {
                // The id must survive when the whole is cut.
                text::truncate(&mut owner, OWNER_BYTES_MAX);
                Some(format!("{owner}/{actor}"))
            }
            (owner, actor) => owner.or(actor),
        };
        self.0.write(level, names, parts.join(" "));
    }
}

#[derive(Default)]
struct Fields {
    is_of_mobula: bool,
    actor: Option<String>,
    owner: Option<String>,
    /// The message, and then the other fields.
    parts: Vec<String>,
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        // The field of this name in a user's own event stays a part of its text.
        if field.name() == "owner" && self.is_of_mobula {
            self.owner = Some(value.to_owned());
        } else {
            self.record_debug(field, &value);
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let value = format!("{value:?}");
        match field.name() {
            "message" => self.parts.insert(0, value),
            "actor" if text::parse_actor_id(&value).is_some() => self.actor = Some(value),
            name => self.parts.push(format!("{name}={value}")),
        }
    }
}
