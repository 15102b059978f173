//! Reads and writes values of a type without any effect on its node, to see what the type makes of them.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};

use super::aliases::Aliases;
use super::analysis::{Sampled, Sampler};
use super::decoding::in_trial_context;
use super::encoding::{Mode, encode_erased};
use super::erased::Encode;
use super::named::{self, Label, Target};
use super::offline::Offline;
use super::shape::Shape;
use crate::carrier::Carrier;
use crate::engine::Engine;

/// A type whose replies, references and payloads lead nowhere.
pub(super) struct Trial<'a> {
    carrier: Arc<dyn Carrier>,
    sampler: Sampler,
    shape: &'a dyn Fn() -> Shape,
    pub(super) aliases: &'a Aliases,
    /// The values are checkpoints, which contain their payloads.
    pub(super) is_stored: bool,
}

/// The carrier of all trials of an engine.
#[derive(Default)]
struct TrialCarrier(OnceLock<Arc<dyn Carrier>>);

impl<'a> Trial<'a> {
    pub(super) fn new(engine: &Engine, sampler: Sampler, shape: &'a dyn Fn() -> Shape) -> Self {
        let shared = engine.attached::<TrialCarrier>();
        let carrier = shared.0.get_or_init(|| Offline::beside(engine)).clone();
        Self { carrier, sampler, shape, aliases: Aliases::NONE, is_stored: false }
    }

    /// Reads a value as a node would, and returns the places of the fields that the type leaves out.
    pub(super) fn read(&self, named: &[u8]) -> Result<Vec<String>, String> {
        let rewrite = |named: &[u8]| self.rewrite(named);
        let target = Target { rewrite: Some(&rewrite), ..self.target() };
        self.run(|| named::read(named, &mut Sampled(self.sampler, &mut |_| ()), target))
            .unwrap_or_else(|| Err("its type panicked during decoding".into()))
    }

    /// Reads a value and writes it again. Returns `None` if either fails.
    pub(super) fn rewrite(&self, named: &[u8]) -> Option<Vec<u8>> {
        let (mode, mut again) = (if self.is_stored { Mode::CHECKPOINT } else { Mode::NAMED }, None);
        let mut write = |value: &dyn Encode| {
            again = encode_erased(&self.carrier, value, mode).ok().map(|it| it.head);
        };
        self.run(|| named::read(named, &mut Sampled(self.sampler, &mut write), self.target()));
        again
    }

    /// Returns the names of the fields and variants in a value.
    pub(super) fn labels<'de>(&self, named: &'de [u8]) -> Vec<Label<'de>> {
        self.run(|| named::labels(named, &mut Sampled(self.sampler, &mut |_| ()), self.target()))
            .unwrap_or_default()
    }

    fn target(&self) -> Target<'_> {
        Target { shape: self.shape, rewrite: None, aliases: self.aliases }
    }

    /// Returns `None` if the code of the type panics.
    fn run<R>(&self, read: impl FnOnce() -> R) -> Option<R> {
        let read = || in_trial_context(&self.carrier, self.is_stored, read);
        catch_unwind(AssertUnwindSafe(read)).ok()
    }
}
