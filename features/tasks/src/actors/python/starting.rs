//! The time before the tree of a detached actor runs, in which the actor can already be found, called and
//! killed.
//!
//! A tree answers requests only once its children have found room. Until then, the directory of the node
//! that starts it has a [`Start`]. A creator that does not wait also holds the name, as for an attached actor.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use mobula_actors::{Fault, SpawnBoxed};
use mobula_resources::store::Secret;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::address::Address;
use super::blueprint::{Rules, Wanted};
use super::detached::{self, Detached};
use crate::error::TaskError;
use crate::owner::Owner;
use crate::owner::cell::{Publisher, Source};
use crate::owner::handle::{Handle, Input, read};
use crate::owner::names::Named;
use crate::protocol::Referent;
use crate::value::Value;

/// Arguments of a constructor that take longer than this count as unfinished.
const ARGUMENTS_TIMEOUT: Duration = Duration::from_millis(100);

/// The outcome of a start, for those who wait for it or cancel it.
pub(super) struct Start {
    source: Arc<Source>,
    outcome: Publisher,
}

/// A detached supervisor whose creator waits neither for room nor for the constructors.
pub(crate) struct Unawaited {
    owner: Arc<Owner>,
    detached: Detached,
    rules: Rules,
    wanted: Vec<Wanted>,
    start: Start,
    /// They follow the children, and fail if the start does.
    pub(crate) actors: Vec<Arc<Source>>,
}

impl Start {
    pub(super) fn new<'a>(owner: &Owner, actors: impl Iterator<Item = &'a Secret>) -> Self {
        let (source, outcome) = Source::new();
        actors.for_each(|secret| owner.directory.insert(secret, &source));
        Self { source, outcome }
    }

    /// Runs `work` unless one of the actors is killed first.
    pub(super) async fn run<T>(
        self,
        work: impl Future<Output = Result<T, TaskError>>,
    ) -> Result<T, TaskError> {
        let result = tokio::select! {
            biased;
            () = self.outcome.cancelled() => Err(TaskError::killed()),
            result = work => result,
        };
        let outcome = result.as_ref().map(|_| Referent::Value(Value::inline("")));
        self.outcome.publish(outcome.map_err(TaskError::clone));
        result
    }
}

impl Unawaited {
    pub(crate) fn new(
        owner: Arc<Owner>,
        detached: Detached,
        rules: Rules,
        wanted: Vec<Wanted>,
    ) -> Self {
        let start = Start::new(&owner, wanted.iter().map(|wanted| &wanted.secret));
        let follow = |Wanted { id, secret, .. }: &Wanted| {
            let address =
                Address { name: detached.name.clone(), child: id.clone(), secret: *secret };
            address.attach_after(owner.clone(), Some(Handle::Local(start.source.clone())))
        };
        let actors = wanted.iter().map(follow).collect();
        Self { owner, detached, rules, wanted, start, actors }
    }

    /// The source that ends when the constructors have.
    pub(crate) fn start(&self) -> &Source {
        &self.start.source
    }

    /// Returns false if the name is taken. Otherwise the actors no longer depend on this node when this
    /// returns, unless their arguments are unfinished.
    pub(crate) async fn begin(self) -> Result<bool, Fault> {
        let (is_starting, has_ended) = oneshot::channel::<()>();
        if !self.hold_name(has_ended).await? {
            return Ok(false);
        }
        let inputs = self.wanted.iter().flat_map(|wanted| wanted.inputs.clone());
        let mut inputs = Vec::from_iter(inputs.map(Input::new));
        let has_arguments =
            timeout(ARGUMENTS_TIMEOUT, self.owner.values(&mut inputs)).await.is_ok();
        let (is_needed, handed_over) = oneshot::channel::<()>();
        tokio::runtime::Handle::current().spawn_boxed(async move {
            self.finish(is_needed).await;
            drop(is_starting);
        });
        if has_arguments {
            handed_over.await.unwrap_or(());
        }
        Ok(true)
    }

    async fn hold_name(&self, until: oneshot::Receiver<()>) -> Result<bool, Fault> {
        let Self { owner, detached: Detached { name, handle, .. }, .. } = self;
        let (handle, _) = read(|stale| owner.resolve(handle, stale)).await?;
        let children = self.wanted.iter().map(|wanted| wanted.id.clone()).collect();
        let named = Named { actors: self.actors.clone(), children, handle, is_weak: false };
        // A tree that is still starting would keep `exists` waiting.
        Ok(owner.lookup(name).await?.is_none()
            && !detached::exists(owner, name).await
            && owner.clone().register(name.clone(), named, Box::pin(until.map(drop))).await?)
    }

    /// Drops `is_needed` once a lasting node has taken over.
    async fn finish(self, is_needed: oneshot::Sender<()>) {
        let Self { owner, detached, rules, wanted, start, .. } = self;
        let work = async {
            let (founder, request) = detached.request_start(&owner, rules, wanted).await?;
            // Any answer shows that the request before it has arrived, so this node may now stop.
            owner.source_on(founder, &Secret::default()).await;
            drop(is_needed);
            match detached.outcome(request).await? {
                true => Ok(()),
                false => Err(TaskError::rejected(&detached.name, "its name is taken")),
            }
        };
        if let Err(error) = start.run(work).await {
            owner.record_refusal(&error);
        }
    }
}
