//! Runs [exclusive](mobula_actors::Spec::exclusive) actors under the permits of an authority.

use std::sync::Arc;
use std::time::Duration;

use mobula_actors::carrier::{BoxFuture, Monitor};
use mobula_actors::demand::Demand;
use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::spawner::{LeaseCheck, Notice, Request, Watch, start_here};
use mobula_actors::{Control, Exit, SpawnBoxed, SpawnError};
use tokio::sync::oneshot;

use crate::hosting::Hosting;
use crate::hosting::position::TreePosition;

/// How long the start of an exclusive actor waits for its permit.
pub(crate) const PERMIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Grants each name to one run in the cluster at a time.
pub trait OwnershipAuthority: Send + Sync + 'static {
    /// Returns the label of the nodes that have this authority.
    fn label(&self) -> String;

    /// Waits until no other run with this name can continue. Must be cancel safe.
    ///
    /// # Errors
    /// Returns the reason why this node cannot run exclusive actors at present.
    fn acquire<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Arc<dyn Permit>, String>>;

    /// Whether the permits of this node are valid at this moment.
    fn is_valid(&self) -> bool;

    /// Whether this node can expect to get further permits.
    fn is_available(&self) -> bool;
}

/// The right to run, which is returned when this is dropped.
pub trait Permit: Send + Sync {
    /// Waits until the run has to end.
    fn lost(&self) -> BoxFuture<'_, ()>;
}

impl Hosting {
    /// Whether the demand is that of an exclusive actor which this node cannot run at present.
    pub(super) fn lacks_authority_for(&self, demand: &Demand) -> bool {
        self.authority.get().is_some_and(|authority| {
            demand.required_labels.last().is_some_and(|label| *label == authority.label())
                && !authority.is_available()
        })
    }

    /// Starts a run of an exclusive actor on this node, and kills it if its permit is lost.
    pub(crate) async fn start_exclusive(
        &self,
        mut request: Request,
        home: NodeId,
        position: Option<TreePosition>,
    ) -> Result<Arc<dyn Control>, SpawnError> {
        // The home has checked that it is alone (OW-1).
        if home == self.peers.id && !self.authority.initialized() {
            return start_here(&self.peers.engine, &request).await;
        }
        let permit = self.acquire(&name_of(request.order.id, position)).await?;
        let authority = self.authority.wait().await.clone();
        request.order.watch =
            request.order.watch.map(|watch| Arc::new(Leased { watch, authority }) as _);
        let fenced = Exit::Fenced(request.order.epoch.next());
        let control = tokio::select! {
            biased;
            () = permit.lost() => return Err(SpawnError::Start(fenced)),
            started = start_here(&self.peers.engine, &request) => started?,
        };
        self.hold(permit, control.clone(), fenced);
        Ok(control)
    }

    async fn acquire(&self, name: &str) -> Result<Arc<dyn Permit>, SpawnError> {
        // The label is published shortly before the authority is installed.
        let permit = async { self.authority.wait().await.acquire(name).await };
        let late = |_| {
            Err(format!(
                "an earlier run of the exclusive actor {name} may still be active, or the journal does not answer"
            ))
        };
        tokio::time::timeout(PERMIT_TIMEOUT, permit)
            .await
            .unwrap_or_else(late)
            .map_err(SpawnError::NoCapacity)
    }

    /// Keeps the permit until the state of the run has been dropped, even if the node ends first.
    fn hold(&self, permit: Arc<dyn Permit>, run: Arc<dyn Control>, fenced: Exit) {
        let ((running, ended), held) = (oneshot::channel::<()>(), permit.clone());
        run.monitor(Monitor::new(move |_| drop((running, held))));
        self.peers.system.runtime().spawn_boxed(async move {
            tokio::select! {
                biased;
                _ = ended => {}
                () = permit.lost() => run.kill(fenced),
            }
        });
    }
}

/// A child of a named tree is the same actor under every root, even if its id changes.
fn name_of(actor: ActorId, position: Option<TreePosition>) -> String {
    let Some(TreePosition { tree, child, .. }) = position else {
        return format!("{:016x}.{}", actor.origin, actor.number);
    };
    let founder = tree.founder.map_or_default(|key| format!(" on {key:#}"));
    format!("{child:?} of {:?}{founder}", tree.name)
}

struct Leased {
    watch: Arc<dyn Watch>,
    authority: Arc<dyn OwnershipAuthority>,
}

impl Watch for Leased {
    fn notice(&self, notice: Notice) {
        self.watch.notice(notice);
    }

    fn lease(&self) -> Option<LeaseCheck> {
        let authority = self.authority.clone();
        Some(Box::new(move || authority.is_valid()))
    }
}
