//! The carrier for values that are encoded without being sent: samples of types, and the checkpoints of a
//! node without a cluster.

use std::sync::{Arc, OnceLock};
use std::time::Instant;

use super::{CallId, Outgoing};
use crate::carrier::{Address, Answer, BoxFuture, Carrier, KeyResolver, Monitor};
use crate::engine::Engine;
use crate::error::{CallError, Why};
use crate::exit::{Down, Exit};
use crate::id::{ActorId, Epoch, NodeId, PeerKey};

/// Reaches no other node, so every actor that is not on its engine has ended.
pub(super) struct Offline(Engine);

const NOWHERE: NodeId = NodeId { key: PeerKey([0; 32]), boot: 0 };

impl Offline {
    pub(super) fn of(engine: &Engine) -> Arc<dyn Carrier> {
        Arc::new(Self(engine.clone()))
    }

    /// Returns a carrier with an empty engine, so that made-up values have no effect on `engine`.
    pub(super) fn beside(engine: &Engine) -> Arc<dyn Carrier> {
        let (runtime, of_keys) = (engine.runtime().clone(), OnceLock::new());
        let empty = Engine::new(0, runtime.clone());
        // The keys need an engine of their own, or the empty engine would keep itself alive.
        empty.attached::<KeyResolver>().0.get_or_init(|| {
            Box::new(move |_| {
                let carrier = of_keys.get_or_init(|| Self::of(&Engine::new(0, runtime.clone())));
                let actor = ActorId { origin: 0, number: 0 };
                let address = Address { actor, epoch: Epoch(1), node: NOWHERE, home: NOWHERE };
                Some((carrier.clone(), address))
            })
        });
        Self::of(&empty)
    }
}

impl Carrier for Offline {
    fn node(&self) -> NodeId {
        NOWHERE
    }

    fn engine(&self) -> Engine {
        self.0.clone()
    }

    fn register(&self, _: Arc<dyn Answer>) -> Result<CallId, Why> {
        Ok(CallId { origin: NOWHERE, number: 1 })
    }

    fn forget(&self, _: CallId) {}

    fn push(&self, _: &Address, _: &mut Outgoing, _: Option<Instant>) -> Result<(), Why> {
        Err(Why::Stopped)
    }

    fn send(
        self: Arc<Self>,
        _: Address,
        message: Outgoing,
        _: Instant,
        _: bool,
    ) -> BoxFuture<'static, Result<(), (Outgoing, Why)>> {
        Box::pin(std::future::ready(Err((message, Why::Stopped))))
    }

    fn reply(&self, _: CallId, _: Result<Outgoing, CallError>) {}

    fn monitor(&self, to: &Address, monitor: Monitor) {
        let Address { actor, epoch, .. } = *to;
        monitor.tell(Down { actor, epoch, exit: Exit::NoProc, restarting: false });
    }

    fn stop(&self, _: &Address, _: Exit, _: bool) {}
}
