//! Moves one key from memory into the journal, after its class has [switched](super::switch).
//!
//! Only the key in the journal waits for the key in memory, which no longer changes (PJ-2).
//!
//! Invariants:
//! - **PT-1** Until all keys of its class have moved, a key in the journal that has no state first takes that of the
//!   key in memory, with its expiry and its answers.
//! - **PT-2** The key in memory is deleted only after the journal has its state. It is deleted before the key in the
//!   journal is, so no state comes back.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use mobula_actors::{Context, Fault, Reply};
use mobula_keyed::answers::{self, RequestId};
use mobula_keyed::{KeyedContext, KeyedNode};
use mobula_node::Node;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::{EXPIRY, InMemory, KeyMsg, PythonKey, switch};
use crate::actors::python::service::ActorService;

/// All that is stored of a key in memory. The durations are the time that is left.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Contents {
    state: Bytes,
    expiry: Option<Duration>,
    answers: Vec<(RequestId, ByteBuf, Duration)>,
}

impl<const IS_IN_JOURNAL: bool> PythonKey<IS_IN_JOURNAL> {
    pub(super) async fn contents(&self, ctx: &mut Context<Self>) -> Result<Contents, Fault> {
        let reminders = mobula_keyed::reminders::<InMemory>(&Node::of(ctx)?, &self.key).await?;
        let expiry = reminders.first().filter(|_| !self.state.is_empty());
        let expiry = expiry.map(|it| it.due.duration_since(SystemTime::now()).unwrap_or_default());
        Ok(Contents { state: self.state.clone(), expiry, answers: answers::export(ctx) })
    }

    /// Takes what the key in memory has (PT-1).
    pub(super) async fn adopt(&mut self, ctx: &mut Context<Self>) -> Result<(), Fault> {
        let Some(contents) = self.ask_memory(&Node::of(ctx)?, KeyMsg::Read).await? else {
            return Ok(());
        };
        self.state = Bytes::copy_from_slice(&contents.state);
        if let Some(expiry) = contents.expiry {
            ctx.remind(EXPIRY, expiry, KeyMsg::Expire)?;
        }
        for (id, answer, rest) in contents.answers {
            answers::keep(ctx, id, answer, rest)?;
        }
        Ok(())
    }

    /// Returns `None` if all keys of the class have moved.
    pub(super) async fn ask_memory<T: Send + 'static>(
        &self,
        node: &Node,
        request: fn(Reply<T>) -> KeyMsg,
    ) -> Result<Option<T>, Fault> {
        let switches = ActorService::of(node)?.switches;
        let has_moved = || switches.classes.borrow().has_moved(&self.key);
        let key = || (!has_moved()).then(|| node.keyed::<InMemory>(&self.key));
        Ok(switch::ask(key, request).await?)
    }
}
