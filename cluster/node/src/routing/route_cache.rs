//! Caches the resolved route of the last message to each remote actor: the connection and the credit.
//!
//! Invariants:
//! - **WY-1** A cached route is used only while everything that it depends on is unchanged: routes,
//!   children, connections and credit lines. Otherwise it is resolved again.

use std::sync::Arc;

use mobula_actors::carrier::Address;
use mobula_actors::id::{ActorId, NodeId};
use parking_lot::RwLock;

use crate::members::peers::Changes;
use crate::members::peers::Table;
use crate::routing::credit::SendWindow;
use crate::routing::frames::EncodedHead;
use mobula_net::Link;

/// Routes in the cache. One more clears it, and all routes are resolved again.
const ROUTES_CACHED_MAX: usize = 65_536;

/// The resolved route to one actor.
pub(crate) struct ResolvedRoute {
    pub(crate) node: NodeId,
    /// The actor and its run at the end of the route.
    pub(crate) to: EncodedHead,
    pub(crate) link: Link,
    /// `None` for the modules of a node, which need no credit.
    pub(crate) window: Option<Arc<SendWindow>>,
}

impl ResolvedRoute {
    pub(crate) fn is_open(&self) -> bool {
        self.link.is_open()
    }
}

pub(crate) struct RouteCache<W = ResolvedRoute> {
    changes: Arc<Changes>,
    found: RwLock<Table<ActorId, Found<W>>>,
}

struct Found<W> {
    /// The value of `Changes` before the route was resolved.
    at: u64,
    /// The address that was resolved. If there is no other information, it determines the route.
    by: Address,
    route: Arc<W>,
}

impl<W> RouteCache<W> {
    pub(crate) fn new(changes: Arc<Changes>) -> Self {
        Self { changes, found: RwLock::default() }
    }

    /// Returns the cached route to `to` if it is still `good`, and otherwise the result of `find`.
    pub(crate) fn get<E>(
        &self,
        to: &Address,
        good: impl FnOnce(&W) -> bool,
        find: impl FnOnce() -> Result<W, E>,
    ) -> Result<Arc<W>, E> {
        // Read before `find` runs, so that a change in the meantime invalidates its result.
        let at = self.changes.now();
        if let Some(route) = self.known(at, to).filter(|route| good(route)) {
            return Ok(route);
        }
        let route = Arc::new(find()?);
        let mut found = self.found.write();
        if found.len() >= ROUTES_CACHED_MAX && !found.contains_key(&to.actor) {
            found.clear();
        }
        found.insert(to.actor, Found { at, by: *to, route: route.clone() });
        Ok(route)
    }

    /// Clears the cache, which releases the connections in it.
    pub(crate) fn forget(&self) {
        self.found.write().clear();
    }

    fn known(&self, at: u64, to: &Address) -> Option<Arc<W>> {
        let found = self.found.read();
        let found = found.get(&to.actor).filter(|found| found.at == at && found.by == *to)?;
        Some(found.route.clone())
    }
}

#[cfg(test)]
mod tests {
    use mobula_actors::id::{Epoch, PeerKey};

    use super::*;

    const A: NodeId = NodeId { key: PeerKey([1; 32]), boot: 1 };
    const B: NodeId = NodeId { key: PeerKey([2; 32]), boot: 1 };
    const ACTOR: ActorId = ActorId { origin: 1, number: 1 };

    fn at(node: NodeId) -> Address {
        Address { actor: ACTOR, epoch: Epoch(1), node, home: A }
    }

    fn get(cache: &RouteCache<u32>, to: Address, next: u32) -> u32 {
        *cache.get(&to, |route| *route != 3, || Ok::<_, ()>(next)).unwrap()
    }

    /// WY-1.
    #[test]
    fn a_route_is_used_until_something_changes() {
        let changes = Arc::<Changes>::default();
        let cache = RouteCache::new(changes.clone());
        assert_eq!(cache.get(&at(A), |_| true, || Err(())), Err(()));
        assert_eq!([get(&cache, at(A), 1), get(&cache, at(A), 2)], [1, 1]);
        assert_eq!(get(&cache, at(B), 2), 2, "a different address");
        changes.note();
        assert_eq!(get(&cache, at(B), 3), 3);
        assert_eq!(get(&cache, at(B), 4), 4, "its connection is closed");
    }

    /// WY-1.
    #[test]
    fn a_change_during_the_lookup_is_not_missed() {
        let changes = Arc::<Changes>::default();
        let cache = RouteCache::new(changes.clone());
        let find = || {
            changes.note();
            Ok::<_, ()>(1)
        };
        assert_eq!(cache.get(&at(A), |_| true, find).map(|route| *route), Ok(1));
        assert_eq!(get(&cache, at(A), 2), 2);
    }

    #[test]
    fn the_table_is_bounded() {
        let cache = RouteCache::new(Arc::default());
        for number in 0..=ROUTES_CACHED_MAX as u64 {
            let to = Address { actor: ActorId { origin: 1, number }, ..at(A) };
            get(&cache, to, 1);
        }
        assert_eq!(cache.found.read().len(), 1);
    }
}
