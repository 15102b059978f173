//! Sinks deliver the effects of entities to the world outside.

use std::time::Duration;

use futures::future::BoxFuture;
use mobula_actors::{Fault, Wire, protocol};
use mobula_keyed::sharding::{Event, Inbox};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::codec::{Name, encode, unique_id};
use crate::error::{Result, catch_panic};
use crate::host::Behaviour;
use crate::journal::Outgoing;
use crate::run::{Halt, Run, Stored};
use crate::status::{Condition, Status};
use crate::time::backoff;

/// How long a sink stays active without an effect.
const IDLE: Duration = Duration::from_secs(10);
/// How long the delivery of one effect may take.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// A value that an entity has [emitted](crate::Tx::emit).
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Effect<T> {
    /// An idempotency key: unique to this effect, and the same each time it is delivered.
    pub key: String,
    /// The value.
    pub value: T,
}

/// The start of the kind of every sink.
pub(crate) const KIND_PREFIX: &str = "sink:";

pub(crate) fn kind(sink: &str) -> String {
    format!("{KIND_PREFIX}{sink}")
}

pub(crate) fn effect(sink: &str, value: &impl Serialize) -> Result<Outgoing> {
    let content = encode(&Effect { key: unique_id(), value })?;
    Ok(Outgoing::now(Name::checked(&kind(sink), sink)?, content.into_vec()))
}

/// A sink receives only stored messages.
#[derive(Serialize, Deserialize)]
pub(crate) enum NoMessage {}
protocol!(NoMessage = "mobula.sink/1");

pub(crate) struct Sink<T>(
    pub(crate) Box<dyn Fn(Effect<T>) -> BoxFuture<'static, Result<(), Fault>> + Send + Sync>,
);

impl<T: Wire> Behaviour for Sink<T> {
    type Msg = NoMessage;

    fn serve<'a>(
        &'a self,
        run: &'a mut Run,
        inbox: &'a Inbox<NoMessage>,
    ) -> BoxFuture<'a, Result<(), Halt>> {
        Box::pin(async move {
            while !inbox.is_evicted() {
                let effects = run.messages().await?;
                if effects.is_empty() && timeout(IDLE, inbox.next()).await.is_err() {
                    break;
                }
                for effect in &effects {
                    self.deliver(run, effect, inbox).await;
                }
                run.flush().await;
            }
            Ok(())
        })
    }
}

impl<T: Wire> Sink<T> {
    /// Retries one effect until it is delivered or the sink moves. Later effects wait.
    async fn deliver(&self, run: &mut Run, stored: &Stored, inbox: &Inbox<NoMessage>) {
        let mut retries = 0;
        while !inbox.is_evicted() {
            let effect = match run.open(stored) {
                Ok(effect) => effect,
                Err(error) => return run.set_aside(stored, &error.to_string()),
            };
            let Err(error) = self.attempt(effect).await else {
                run.set_condition(Condition::IDLE);
                return run.consume(stored);
            };
            run.set_condition(Condition::new(Status::Failing, &error, None));
            run.flush().await;
            let evicted = async { while !matches!(inbox.next().await, Event::Evicted) {} };
            // The loop checks for the eviction either way.
            let _ = timeout(backoff(retries), evicted).await;
            retries += 1;
        }
    }

    async fn attempt(&self, effect: Effect<T>) -> Result<(), String> {
        let delivered =
            timeout(DELIVERY_TIMEOUT, catch_panic(async { (self.0)(effect).await })).await;
        delivered
            .map_err(|_| format!("no result within {DELIVERY_TIMEOUT:?}"))??
            .map_err(|fault| fault.to_string())
    }
}
