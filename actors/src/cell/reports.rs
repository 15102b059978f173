//! What a cell tells the log and the dead letters when something has gone wrong.

use crate::cell::CellState;
use crate::dead_letters::DeadLetter;
use crate::error::Why;
use crate::exit::Exit;
use crate::id::Epoch;

/// The actors from these modules are parts of Mobula, which report their failures in their own terms.
const INTERNAL: [&str; 10] = [
    "mobula_actors::engine::",
    "mobula_data::",
    "mobula_durable::",
    "mobula_keyed::",
    "mobula_node::",
    "mobula_operate::",
    "mobula_serve::",
    "mobula_streams::",
    "mobula_supervision::",
    "mobula_tasks::",
];

impl CellState {
    #[cold]
    pub(crate) fn report_dead_letters(&self, why: Why, messages: u64) {
        if messages > 0 && !self.is_internal() {
            let letter = DeadLetter::new(self.id, self.kind_info.kind, why, messages);
            self.engine().report_dead_letter(letter);
        }
    }

    /// Writes a crash report if the code of the actor has ended its run. The failure of a first start is
    /// left to whoever has asked for it.
    pub(super) fn report_end(&self, exit: &Exit, has_started: bool, waiting: usize) {
        let (actor, kind, epoch) = (self.id, self.kind_info.kind, self.epoch());
        let is_crash = exit.is_abnormal()
            && !exit.is_infrastructure()
            && !matches!(exit, Exit::Killed | Exit::NoProc | Exit::MaxIntensity);
        if is_crash && (has_started || epoch > Epoch(1)) && !self.is_internal() {
            tracing::error!(target: "mobula::actors", %actor, kind, %epoch, waiting, "an actor has crashed: {exit}");
        } else {
            tracing::debug!(%actor, kind, %epoch, %exit, "run ended");
        }
    }

    fn is_internal(&self) -> bool {
        INTERNAL.iter().any(|module| self.kind_info.kind.starts_with(module))
    }
}
