//! The caller's side of keyed Python actors, which chooses between memory and the journal.

use std::sync::{Arc, OnceLock};

use mobula_actors::{Actor, ActorRef, CallError, Context, DEADLINE_MAX, Fault, SpawnBoxed};
use mobula_keyed::{IdempotencyKey, KeyedNode};
use mobula_node::{Node, Standing};
use serde::Deserialize;
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::switch::{self, NO_JOURNAL};
use super::{HAS_SWITCHED, InJournal, InMemory, KEY_INPUT, KeyMsg};
use crate::actors::python::kind::keeps_actors;
use crate::error::TaskError;
use crate::limits::REPLACEMENT_GRACE;
use crate::line::BrokenLines;
use crate::ordered::Ordered;
use crate::owner::Owner;
use crate::owner::cell::Source;
use crate::owner::placing::StopOnDrop;
use crate::protocol::{
    Assignment, AttemptId, Finished, JobMsg, Joined, LeaseMsg, Referent, Report, Supervised,
    is_permanent,
};
use crate::value::Value;

/// Looks like one actor to a Python process, and passes each of its calls to the actor of its key.
struct Router {
    owner: Arc<Owner>,
    job: ActorRef<JobMsg>,
    /// Whether its calls go to the journal. All of them are for one class.
    has_switched: bool,
    /// The class that a key in memory has refused, and the line of that call.
    refusal: Arc<OnceLock<(String, BrokenLines)>>,
}

/// What may follow the key of a call as JSON, after a zero byte.
#[derive(Default, Deserialize)]
struct CallOptions {
    /// The name of a class with the option `journal`.
    journal: Option<String>,
    /// An idempotency key, and the fingerprint of the call.
    once: Option<(String, String)>,
}

/// Returns the source of a router for the calls of a job.
pub(crate) fn router(owner: Arc<Owner>, job: ActorRef<JobMsg>) -> Arc<Source> {
    Source::spawn(|location| async move {
        let Some(node) = owner.node.upgrade() else { return };
        let router = Router { owner, job, has_switched: false, refusal: Arc::default() };
        let spec = Router::spec(router).mailbox_unbounded();
        let Ok(router) = node.spawn(spec).await.map(StopOnDrop) else { return };
        drop(node);
        // Only this node has the reference, so no secret is needed.
        let router_ref = Supervised { actor: router.0.clone(), secret: Default::default() };
        location.publish(Ok(Referent::Supervised(Arc::new(router_ref))));
        location.lost().await;
        location.publish(Err(TaskError::Stopped));
    })
}

impl Actor for Router {
    type Args = Self;
    type Msg = LeaseMsg;
    const IS_BOXED: bool = true;

    async fn start(router: Self, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(router)
    }

    async fn handle(&mut self, message: LeaseMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match message {
            LeaseMsg::Join(secret, reply) => {
                reply.send(Joined::Run(self.owner.here(), secret).into())
            }
            LeaseMsg::Run(_, assignment) => self.route(&Node::of(ctx)?, assignment).await,
            LeaseMsg::Locate(_)
            | LeaseMsg::Cancel(..)
            | LeaseMsg::CancelWith(..)
            | LeaseMsg::End(..) => {}
        }
        Ok(())
    }
}

impl Router {
    async fn route(&mut self, node: &Node, Assignment { id, mut inputs, reply }: Assignment) {
        let prepared = async {
            let (key, CallOptions { journal, once }) = take_options(&mut inputs).await?;
            self.choose_kind(node, id, journal).await?;
            let once = once.map(|(id, call)| IdempotencyKey::from(id).identify(call.as_bytes()));
            let once = once.transpose().map_err(TaskError::Encoding)?;
            Ok((key, once, self.owner.fit_for_others(inputs).await?))
        };
        let (key, once, inputs) = match prepared.await {
            Ok(prepared) => prepared,
            Err(error) => return reply.send(Report::failed(error)),
        };
        let call = |reply| match (self.job.clone(), Assignment { id, inputs, reply }, once) {
            (job, assignment, None) => KeyMsg::Call(job, assignment),
            (job, assignment, Some(once)) => KeyMsg::CallOnce(job, assignment, Box::new(once)),
        };
        let actor = match self.has_switched {
            true => node.keyed::<InJournal>(&key),
            false => node.keyed::<InMemory>(&key),
        };
        let mut call = Ordered::new(actor.call(call).timeout(DEADLINE_MAX));
        while timeout(REPLACEMENT_GRACE, call.sent()).await.is_err() {
            if self.has_switched && switch::hosts::<InJournal>(node).view().hosts.is_empty() {
                return reply.send(Report::failed(TaskError::rejected(&key, NO_JOURNAL)));
            }
            if !node.members().iter().any(|it| it.standing != Standing::Gone && keeps_actors(it)) {
                let why = "no lasting node runs Python actors: start one with `mobula node`";
                return reply.send(Report::failed(TaskError::rejected(&key, why)));
            }
        }
        let refusal = self.refusal.clone();
        Handle::current().spawn_boxed(async move {
            reply.send(match call.answer().await {
                Ok(Report::Finished(Finished {
                    result: Err(TaskError::Rejected { task: class, why }),
                    ..
                })) if why == HAS_SWITCHED => {
                    refusal.get_or_init(|| (class, BrokenLines::of(id)));
                    Report::Returned
                }
                Ok(report) => report.relayed(),
                Err(CallError::Rejected(why)) if is_permanent(&why) => {
                    Report::failed(TaskError::rejected(&key, why))
                }
                Err(CallError::Rejected(_)) => Report::Returned,
                Err(why) => Report::Crashed(format!("the node of {key}: {why}")),
            });
        });
    }

    /// Turns to the journal if the class has the option, or has switched without it. In that case the rest of the
    /// refused line has to come back too, so that its calls keep their order.
    async fn choose_kind(
        &mut self,
        node: &Node,
        id: AttemptId,
        journal: Option<String>,
    ) -> Result<(), TaskError> {
        let refused = self.refusal.get().filter(|(_, line)| !line.contains(id));
        let class = journal.as_ref().or_else(|| refused.map(|(class, _)| class));
        if let Some(class) = class.filter(|_| !self.has_switched) {
            switch::begin(node, class).await.map_err(|why| TaskError::rejected(class, why))?;
            self.has_switched = true;
        }
        Ok(())
    }
}

/// Returns the key of a call and its options, and leaves only the key among the inputs.
async fn take_options(inputs: &mut [Value]) -> Result<(String, CallOptions), TaskError> {
    let input = inputs.get_mut(KEY_INPUT).ok_or(TaskError::Stopped)?;
    let text = String::from_utf8_lossy(&input.read().await?).into_owned();
    let Some((key, json)) = text.split_once('\0') else {
        return Ok((text, CallOptions::default()));
    };
    let options = serde_json::from_str(json).map_err(|why| TaskError::rejected(key, why))?;
    *input = Value::inline(key.to_owned());
    Ok((key.to_owned(), options))
}
