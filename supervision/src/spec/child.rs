//! The spec of one child.

use std::fmt;
use std::sync::Arc;

use mobula_actors::spawner::{IntoSeed, Seed};
use mobula_actors::{Restart, Settings, Shutdown};

use super::SupervisorSpec;
use crate::error::SpecError;
use crate::strategy::AutoShutdown;
use crate::supervisor::Supervisor;
use crate::supervisor_args::SupervisorArgs;

/// Describes one child.
#[derive(Clone)]
pub struct ChildSpec {
    pub(crate) id: String,
    pub(super) body: Body,
}

/// The start of a child and its settings.
pub(crate) struct Recipe {
    pub(crate) seed: Arc<dyn Seed>,
    pub(crate) settings: Arc<Settings>,
}

/// A child that is about to be added.
pub(crate) struct PreparedChild {
    pub(crate) recipe: Recipe,
    pub(crate) is_supervisor: bool,
}

#[derive(Clone)]
pub(super) enum Body {
    Actor(Arc<dyn Seed>, Box<Settings>),
    Supervisor(SupervisorSpec),
}

impl ChildSpec {
    pub(crate) fn new(id: String, seed: Arc<dyn Seed>, settings: Settings) -> Self {
        Self { id, body: Body::Actor(seed, settings.into()) }
    }

    pub(crate) fn supervisor(id: String, spec: SupervisorSpec) -> Self {
        Self { id, body: Body::Supervisor(spec) }
    }

    /// Checks that the id can be part of a path, in which slashes separate ids.
    pub(crate) fn check_id(&self) -> Result<(), SpecError> {
        if self.id.is_empty() || self.id.contains('/') {
            return Err(SpecError::BadId(self.id.clone()));
        }
        Ok(())
    }

    /// Checks the child against the automatic shutdown of its supervisor.
    pub(crate) fn check(&self, above: AutoShutdown) -> Result<(), SpecError> {
        let (restart, significant) = match &self.body {
            Body::Actor(_, settings) => (settings.restart, settings.significant),
            Body::Supervisor(spec) => {
                spec.check()?;
                (spec.restart, spec.significant)
            }
        };
        let is_permanent = restart == Restart::Permanent;
        if let Body::Supervisor(spec) = &self.body
            && is_permanent
            && spec.auto_shutdown != AutoShutdown::Never
        {
            return Err(SpecError::PermanentAutoShutdown(self.id.clone()));
        }
        match significant {
            true if is_permanent => Err(SpecError::SignificantPermanent(self.id.clone())),
            true if above == AutoShutdown::Never => {
                Err(SpecError::SignificantForNothing(self.id.clone()))
            }
            _ => Ok(()),
        }
    }

    /// Creates the start of the child under the supervisor `parent`.
    pub(crate) fn prepare(self, parent: &SupervisorArgs) -> PreparedChild {
        match self.body {
            Body::Actor(seed, settings) => PreparedChild {
                recipe: Recipe { seed, settings: settings.into() },
                is_supervisor: false,
            },
            Body::Supervisor(spec) => {
                let (restart, significant) = (spec.restart, spec.significant);
                let below = parent.below(&self.id, spec);
                let (seed, settings) = Supervisor::actor(below).into_seed();
                let shutdown = Shutdown::Infinity;
                let settings = Arc::new(Settings { restart, significant, shutdown, ..settings });
                PreparedChild { recipe: Recipe { seed, settings }, is_supervisor: true }
            }
        }
    }
}

impl fmt::Debug for ChildSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ChildSpec({:?})", self.id)
    }
}
