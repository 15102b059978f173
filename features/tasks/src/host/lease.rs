//! The actor that holds the reservation for a series of tasks.

use std::sync::{Arc, Weak};
use std::time::Duration;

use mobula_actors::id::NodeId;
use mobula_actors::spawner::Hosted;
use mobula_actors::{Actor, Context, Exit, Fault, Kind};
use mobula_net::Rights;
use mobula_node::Node;
use mobula_resources::store::Secret;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::{Host, Order, Terms};
use crate::protocol::{CancelMode, LeaseMsg};

/// How long the task of a pre-empted lease may take to finish before it is interrupted.
const FINISH_WITHIN: Duration = Duration::from_millis(250);

pub(crate) struct Lease {
    here: NodeId,
    secret: Secret,
    orders: mpsc::UnboundedSender<Order>,
}

/// The node that starts the lease fills in the fields that are not sent.
#[derive(Serialize, Deserialize)]
pub(crate) struct LeaseArgs {
    #[serde(skip)]
    pub(crate) kind: &'static str,
    #[serde(skip)]
    pub(crate) host: Weak<Host>,
    pub(crate) terms: Terms,
}

impl Lease {
    /// One kind of actor for each kind of task of `host`.
    pub(crate) fn kinds(host: &Arc<Host>) -> impl Iterator<Item = Hosted> {
        host.kinds.keys().map(|&kind| {
            let host = Arc::downgrade(host);
            Hosted::named::<Self>(kind, move |args| LeaseArgs { kind, host: host.clone(), ..args })
        })
    }
}

impl Kind for Lease {
    const NAME: &'static str = "mobula.tasks.lease";

    fn kind(args: &LeaseArgs) -> &'static str {
        args.kind
    }
}

impl Actor for Lease {
    type Args = LeaseArgs;
    type Msg = LeaseMsg;

    fn shown_as(args: &LeaseArgs) -> Option<&str> {
        Some(if args.kind == Rights::CODE { "worker" } else { args.kind })
    }

    async fn start(args: LeaseArgs, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        let not_hosted = || Fault::new(format!("this node does not host the task {}", args.kind));
        let host = args.host.upgrade().ok_or_else(not_hosted)?;
        let executor = host.kinds.get(args.kind).ok_or_else(not_hosted)?;
        let here = Node::of(ctx)?.id().ok_or_else(not_hosted)?;
        let (secret, end) = (args.terms.secret, Box::new(ctx.ender()));
        Ok(Self { here, secret, orders: host.start(ctx, args.terms, end, executor)? })
    }

    async fn handle(&mut self, message: LeaseMsg, _: &mut Context<Self>) -> Result<(), Fault> {
        match message {
            LeaseMsg::Locate(reply) => reply.send(self.here),
            LeaseMsg::Run(secret, _)
            | LeaseMsg::Cancel(secret, _)
            | LeaseMsg::CancelWith(secret, ..)
                if secret != self.secret => {}
            LeaseMsg::Run(_, assignment) => Order::Run(assignment).pass_to(&self.orders),
            LeaseMsg::Cancel(_, attempt) => {
                Order::Cancel(attempt, CancelMode::USUAL).pass_to(&self.orders)
            }
            LeaseMsg::CancelWith(_, attempt, mode) => {
                Order::Cancel(attempt, mode).pass_to(&self.orders)
            }
            LeaseMsg::Join(..) | LeaseMsg::End(..) => {}
        }
        Ok(())
    }

    /// Others wait for the room of a lease that is pre-empted, so its task must not outlive it.
    async fn stop(self, exit: &Exit) {
        if *exit == Exit::Drained {
            Order::Close.pass_to(&self.orders);
            if timeout(FINISH_WITHIN, self.orders.closed()).await.is_err() {
                Order::Interrupt.pass_to(&self.orders);
                self.orders.closed().await;
            }
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        Order::Close.pass_to(&self.orders);
    }
}
