//! The actor that supervision, placement and the dashboard see in place of a Python object.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::{Actor, Context, DEADLINE_MAX, Exit, Fault, Kind, Reply, SpawnBoxed};
use mobula_node::Node;
use mobula_node::limits::PREEMPTION_TIMEOUT;
use mobula_resources::store::{Secret, secret};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use super::kind::KIND;
use super::run::{Origin, Run};
use super::service::ActorService;
use crate::error::TaskError;
use crate::host::{Order, Role, Terms};
use crate::protocol::{Answered, CancelMode, Ending, Joined, LeaseMsg, LeaseRef, Report};

pub(crate) struct PythonActor {
    /// Permits using the actor.
    secret: Secret,
    /// Has the secret of this run (PA-1).
    lease: Arc<LeaseRef>,
    orders: mpsc::UnboundedSender<Order>,
    constructed: watch::Receiver<Option<Result<(), TaskError>>>,
    /// How long a move may take. A drain or a pre-emption has a limit of its own.
    move_timeout: Duration,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ActorArgs {
    /// The name of its class.
    pub(super) name: String,
    pub(super) secret: Secret,
    pub(super) role: Role,
    pub(super) origin: Origin,
}

impl Kind for PythonActor {
    const NAME: &'static str = KIND;
}

impl Actor for PythonActor {
    type Args = ActorArgs;
    type Msg = LeaseMsg;
    const IS_BOXED: bool = true;

    fn shown_as(args: &ActorArgs) -> Option<&str> {
        args.name.rsplit("<locals>.").next()
    }

    /// The constructor runs later, because children start one after another, and constructors may
    /// wait for each other.
    async fn start(args: ActorArgs, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        let service = ActorService::of(&Node::of(ctx)?)?;
        let (owner, host) = (service.owner().await, service.host.clone());
        let lease = Arc::new(LeaseRef { actor: ctx.me(), node: owner.here(), secret: secret()? });
        let creator = match &args.origin {
            Origin::Attached { creator, .. } => *creator,
            Origin::Detached(..) => owner.here(),
        };
        let (outcome, constructed) = watch::channel(None);
        let run = Run {
            service,
            owner,
            name: args.name,
            secret: args.secret,
            origin: args.origin,
            lease: lease.clone(),
            epoch: ctx.epoch(),
            restored: ctx.take_restored(),
            constructed: outcome,
            end: Box::new(ctx.ender()),
        };
        // The capacity of the run, and above all its GPU, is free only once its process has exited.
        let (is_alive, has_ended) = oneshot::channel::<()>();
        ctx.outlast(tokio::spawn(async { has_ended.await.unwrap_or(()) }));
        let keep = Box::new(ctx.keeper());
        let (secret, role) = (lease.secret, args.role);
        let terms = Terms { owner: creator, secret, role, job: None, yields: false };
        let orders = host.start(ctx, terms, Box::new(|_| ()), |grant| {
            Box::pin(async move {
                Box::pin(run.live(grant, keep)).await;
                drop(is_alive);
            })
        })?;
        Ok(Self { secret: args.secret, lease, orders, constructed, move_timeout: DEADLINE_MAX })
    }

    async fn handle(&mut self, message: LeaseMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match message {
            LeaseMsg::Run(run, assignment) if run == self.lease.secret => {
                Order::Run(assignment).pass_to(&self.orders);
            }
            LeaseMsg::Run(_, assignment) => assignment.reply.send(Report::Returned),
            LeaseMsg::Cancel(run, attempt) if run == self.lease.secret => {
                Order::Cancel(attempt, CancelMode::USUAL).pass_to(&self.orders);
            }
            LeaseMsg::Locate(reply) => reply.send(self.lease.node),
            LeaseMsg::Join(secret, reply) if secret == self.secret => self.join(reply),
            LeaseMsg::Join(_, reply) => reply.send(Joined::Stranger.into()),
            LeaseMsg::End(secret, Ending::Crash) if secret == self.secret => {
                return Err(Fault::new("it was killed"));
            }
            LeaseMsg::End(secret, Ending::Move(epoch))
                if (secret, epoch) == (self.secret, ctx.epoch()) =>
            {
                self.move_timeout = PREEMPTION_TIMEOUT;
                ctx.stop_with(Exit::Drained);
            }
            LeaseMsg::Cancel(..) | LeaseMsg::CancelWith(..) | LeaseMsg::End(..) => {}
        }
        Ok(())
    }

    /// The worker decides when to take one, since only it knows that no call is running.
    fn checkpoint(&self) -> Option<Result<Bytes, Fault>> {
        None
    }

    async fn stop(self, exit: &Exit) {
        if *exit == Exit::Drained {
            Order::Leave.pass_to(&self.orders);
            // After that, the run ends with its previous state.
            let _ = timeout(self.move_timeout, self.orders.closed()).await;
        }
    }
}

impl PythonActor {
    fn join(&self, reply: Reply<Answered<Joined>>) {
        let (mut constructed, lease) = (self.constructed.clone(), self.lease.clone());
        Handle::current().spawn_boxed(async move {
            // If the run ends first, the caller asks the next run.
            let outcome = constructed.wait_for(Option::is_some).await.map(|it| it.clone());
            match outcome {
                Ok(Some(Ok(()))) => reply.send(Joined::Run(lease.node, lease.secret).into()),
                Ok(Some(Err(error))) => reply.send(Joined::Failed(error).into()),
                _ => {}
            }
        });
    }
}

impl Drop for PythonActor {
    fn drop(&mut self) {
        Order::Close.pass_to(&self.orders);
    }
}
