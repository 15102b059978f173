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
use crate::journal::{ONE_MORE_ATTEMPT, Outgoing};
use crate::limits::BACKOFF_MIN;
use crate::run::{Halt, Run, Stored};
use crate::status::Condition;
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
    /// Retries one effect until it is delivered or skipped, or the sink moves. Later effects wait.
    async fn deliver(&self, run: &mut Run, stored: &Stored, inbox: &Inbox<NoMessage>) {
        let mut retries = 0;
        while !inbox.is_evicted() {
            let delivered = match run.open(stored) {
                Ok(effect) => self.attempt(effect).await,
                Err(error) => Err(Fault::permanent(error.to_string())),
            };
            match delivered {
                Ok(()) => run.consume(stored),
                Err(fault) if fault.is_permanent() || stored.due_at == ONE_MORE_ATTEMPT => {
                    run.set_aside(stored, &fault.to_string());
                }
                Err(fault) => {
                    run.mark_failing(stored, &fault.to_string());
                    run.flush().await;
                    let _ = timeout(backoff(retries), skipped_or_evicted(run, stored, inbox)).await;
                    retries += 1;
                    if run.still_has(stored).await {
                        continue;
                    }
                }
            }
            return run.set_condition(Condition::IDLE);
        }
    }

    async fn attempt(&self, effect: Effect<T>) -> Result<(), Fault> {
        let delivered =
            timeout(DELIVERY_TIMEOUT, catch_panic(async { (self.0)(effect).await })).await;
        let late = |_| Fault::new(format!("no result within {DELIVERY_TIMEOUT:?}"));
        delivered.map_err(late)?.map_err(Fault::new)?
    }
}

/// Each scan wakes a sink for which effects wait.
async fn skipped_or_evicted(run: &Run, effect: &Stored, inbox: &Inbox<NoMessage>) {
    while !matches!(inbox.next().await, Event::Evicted) && run.still_has(effect).await {
        tokio::time::sleep(BACKOFF_MIN).await;
    }
}
