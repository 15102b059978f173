//! Changes a running supervisor to another version of its spec. Internal: no promise of stability.
//!
//! Invariant **UP-1**: a child whose spec changes ends like a child that moves, so it keeps its state, its
//! waiting messages and its references. If it does not start with the new spec, it starts with the old spec.

use std::time::Duration;

use mobula_actors::Reply;

use crate::administration::answer;
use crate::directory::Reference;
use crate::error::TreeError;
use crate::execution::rules;
use crate::spec::{ChildParts, ChildSpec, Parts, SupervisorSpec};
use crate::strategy::{ChildState, Key};
use crate::supervisor::{Msg, Supervisor};
use crate::tree::Tree;

type Started = Reply<Result<Reference, TreeError>>;

/// One step from the spec that a supervisor has to another.
#[derive(Debug)]
pub enum Update {
    /// Take the strategy and the limits of restarts. The children are ignored.
    Rules(Parts<()>, Reply<()>),
    /// Start a child in the place before another child, or restart the child with its id (UP-1).
    Child { child: ChildSpec, before: Option<String>, reply: Started },
}

impl Tree {
    /// Checks a spec as a start would.
    #[doc(hidden)]
    pub fn check_spec(spec: &SupervisorSpec) -> Result<(), crate::SpecError> {
        spec.check()
    }

    /// Changes the strategy and the limits of restarts.
    #[doc(hidden)]
    pub async fn update_rules(&self, rules: Parts<()>) -> Result<(), TreeError> {
        self.ask(|reply| Msg::Update(Box::new(Update::Rules(rules, reply)))).await
    }

    /// Starts a child before the child with the id `before`. If the child exists, it is restarted with this
    /// spec.
    #[doc(hidden)]
    pub async fn update_child(
        &self,
        child: ChildParts,
        before: Option<String>,
    ) -> Result<(), TreeError> {
        let child = ChildSpec::new(child.id, child.seed, child.settings);
        loop {
            let (child, before) = (child.clone(), before.clone());
            match self
                .ask(|reply| Msg::Update(Box::new(Update::Child { child, before, reply })))
                .await?
            {
                Ok(_) | Err(TreeError::Unreachable(_) | TreeError::Ignored(_)) => return Ok(()),
                // It is being restarted or moved.
                Err(TreeError::Busy(_)) => tokio::time::sleep(Duration::from_millis(50)).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Removes a child, which first gets `timeout` for its waiting messages.
    #[doc(hidden)]
    pub async fn remove_child(&self, id: &str, timeout: Duration) -> Result<(), TreeError> {
        match self.draining(timeout, self.terminate(id)).await.and(self.delete(id).await) {
            Err(TreeError::Unknown(_)) => Ok(()),
            result => result,
        }
    }
}

impl Supervisor {
    pub(crate) fn update(&mut self, update: Update) {
        match update {
            Update::Rules(parts, reply) => {
                let spec = std::sync::Arc::make_mut(&mut self.args.spec);
                (spec.strategy, spec.intensity) = (parts.strategy, parts.intensity);
                (spec.backoff, spec.auto_shutdown) = (parts.backoff, parts.auto_shutdown);
                self.plan.change(parts.strategy, parts.intensity, parts.auto_shutdown);
                for key in Vec::from_iter(self.entries.iter_mut().map(|(key, _)| key)) {
                    self.adopt_rules(key);
                }
                reply.send(());
            }
            Update::Child { child, before, reply } => match self.ids.get(&child.id) {
                Some(key) => self.replace(*key, child, reply),
                None => {
                    let key = before.and_then(|id| self.key_before(&id));
                    let on_start = answer(child.id.clone(), reply);
                    let key = self.add_at(key, child, on_start);
                    let decisions = self.plan.start(key);
                    self.execute(decisions);
                }
            },
        }
    }

    fn replace(&mut self, key: Key, child: ChildSpec, reply: Started) {
        let (id, recipe) = (child.id.clone(), child.prepare(&self.args).recipe);
        let Some(entry) = self.entries.get_mut(&key) else { return };
        // A temporary child has only one run.
        if entry.is_temporary() {
            return answer(id, reply)(Ok(None));
        }
        let state = self.plan.state(key);
        let is_running = state == Some(ChildState::Running);
        // The new spec may be what a paused child needs in order to start.
        let is_paused = self.plan.is_paused() && !entry.is_starting();
        if is_running || is_paused || state == Some(ChildState::Stopped) {
            entry.replace(recipe, is_running, answer(id, reply));
            if !is_running {
                self.adopt_rules(key);
            }
        } else {
            reply.send(Err(TreeError::Busy(id)));
        }
    }

    /// Lets the plan treat a child as its current spec says.
    pub(crate) fn adopt_rules(&mut self, key: Key) {
        if let Some(settings) = self.entries.get(&key).and_then(|entry| entry.settings()) {
            self.plan.change_rules(key, rules(settings, self.args.spec.backoff));
        }
    }

    /// Returns an unused key between that of a child and the key before it, if there is one.
    fn key_before(&self, id: &str) -> Option<Key> {
        let next = *self.ids.get(id)?;
        let Key(previous) =
            self.ids.values().copied().filter(|key| *key < next).max().unwrap_or(Key(0));
        // Most of the room is left for further children in the same place.
        let key = Key(previous + ((next.0 - previous) / 16).max(1));
        (key < next).then_some(key)
    }
}
