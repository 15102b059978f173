//! The sink that passes results to a function.

use std::sync::Arc;

use mobula_actors::{Fault, Wire};
use mobula_connectors::{Item, Outcome, Output, Writer};
use tokio::time::timeout;

use super::Sink;
use crate::limits::{CALL_TIMEOUT, ROUND_RECORDS};
use crate::time::Millis;

/// A result that is passed to the function of [`Sink::call`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Effect<T> {
    /// An idempotency key: unique among the results of this sink, and the same each time it is delivered.
    pub key: String,
    /// The event time.
    pub time: Millis,
    /// The event.
    pub value: T,
}

impl<T: Wire> Sink<T> {
    /// Passes results to a function **at least once**, in batches of up to 16,384 and in order. After a crash,
    /// it gets those since the last checkpoint again, and can recognise them by [`Effect::key`].
    ///
    /// A batch is retried until the function succeeds within 60 s, and the stream waits meanwhile. After a
    /// [permanent](Fault::permanent) fault, the stream is stuck.
    ///
    /// # Examples
    /// ```
    /// use mobula_streams::{Effect, Sink};
    ///
    /// let alerts = Sink::call(|alerts: Vec<Effect<String>>| async move {
    ///     alerts.iter().for_each(|alert| println!("{}: {}", alert.key, alert.value));
    ///     Ok(())
    /// });
    /// ```
    pub fn call<F>(deliver: impl Fn(Vec<Effect<T>>) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), Fault>> + Send + 'static,
    {
        let function = move |stream: &str, items: &[Item]| -> Outcome<'static, ()> {
            let effects: Result<_, _> = items.iter().map(|item| effect(stream, item)).collect();
            let delivery = effects.map(&deliver);
            Box::pin(async { delivery?.await })
        };
        Self {
            encode: Box::new(|event, bytes| Ok(rmp_serde::encode::write_named(bytes, event)?)),
            key: Some(Box::new(|event, id| event.stamp.write_id(id))),
            ..Self::new(Call { stream: String::new(), function: Arc::new(function) })
        }
    }
}

struct Call {
    stream: String,
    function: Arc<dyn Fn(&str, &[Item]) -> Outcome<'static, ()> + Send + Sync>,
}

impl Output for Call {
    fn name(&self) -> String {
        "sink:call".into()
    }

    fn keeps_progress(&self) -> bool {
        false
    }

    fn open<'a>(&'a self, stream: &'a str) -> Outcome<'a, Box<dyn Writer>> {
        Box::pin(async {
            Ok(Box::new(Self { stream: stream.into(), function: self.function.clone() }) as _)
        })
    }
}

impl Writer for Call {
    fn delivered(&self) -> Option<u64> {
        None
    }

    fn write<'a>(&'a mut self, _: u64, items: &'a [Item]) -> Outcome<'a, ()> {
        Box::pin(async {
            for batch in items.chunks(ROUND_RECORDS as usize) {
                let delivery = timeout(CALL_TIMEOUT, (self.function)(&self.stream, batch)).await;
                delivery.map_err(|_| {
                    Fault::new(format!("it has not returned within {CALL_TIMEOUT:?}"))
                })??;
            }
            Ok(())
        })
    }
}

fn effect<T: Wire>(stream: &str, item: &Item) -> Result<Effect<T>, Fault> {
    let id = str::from_utf8(item.key.as_deref().unwrap_or_default())?;
    let unreadable =
        |why| Fault::permanent(format!("its type cannot decode what it has encoded: {why}"));
    Ok(Effect {
        key: [stream, id].join("/"),
        time: item.time,
        value: rmp_serde::from_slice(&item.value).map_err(unreadable)?,
    })
}
