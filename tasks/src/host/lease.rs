//! The actor that holds the reservation for a series of tasks.

use std::sync::{Arc, Weak};

use mobula_actors::id::NodeId;
use mobula_actors::spawner::Hosted;
use mobula_actors::{Actor, Context, Fault, Kind};
use mobula_node::Node;
use mobula_resources::store::Secret;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::{Grant, Host, Order, Running, Terms};
use crate::background::Background;
use crate::protocol::LeaseMsg;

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

    fn pass(&self, order: Order) {
        if let Err(unsent) = self.orders.send(order) {
            unsent.0.decline();
        }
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

    async fn start(args: LeaseArgs, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        let not_hosted = || Fault::new(format!("this node does not host the task {}", args.kind));
        let host = args.host.upgrade().ok_or_else(not_hosted)?;
        let executor = host.kinds.get(args.kind).ok_or_else(not_hosted)?;
        let node = Node::of(ctx)?;
        let here = node.id().ok_or_else(not_hosted)?;
        let Terms { owner, secret, role, .. } = args.terms;
        let (orders, receiver) = mpsc::unbounded_channel();
        let executor = Background::spawn(executor(Grant {
            terms: args.terms,
            orders: receiver,
            node: node.downgrade(),
            here,
            store: node.store().clone(),
            cpu_milli: ctx.share().cpu_milli,
            memory_bytes: ctx.share().memory_bytes,
            device: ctx.device(),
            failures: host.failures.clone(),
            timeline: host.timeline.clone(),
            end: Box::new(ctx.ender()),
        }));
        let lease = ctx.me();
        host.add(secret, Running { owner, role, lease, orders: orders.clone(), executor });
        Ok(Self { here, secret, orders })
    }

    async fn handle(&mut self, message: LeaseMsg, _: &mut Context<Self>) -> Result<(), Fault> {
        match message {
            LeaseMsg::Locate(reply) => reply.send(self.here),
            LeaseMsg::Run(secret, _) | LeaseMsg::Cancel(secret, _) if secret != self.secret => {}
            LeaseMsg::Run(_, assignment) => self.pass(Order::Run(assignment)),
            LeaseMsg::Cancel(_, attempt) => self.pass(Order::Cancel(attempt)),
        }
        Ok(())
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.pass(Order::Close);
    }
}
