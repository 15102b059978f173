//! The example, and its next release, which adds a field to a message and its event, and a step.

#![expect(clippy::duplicate_mod, reason = "the releases share all but one file")]

/// Makes the program of the test a node with this release.
pub(crate) const VARIABLE: &str = "PAYMENTS_RELEASE";

#[path = "../../examples/payments"]
mod first {
    mod bank;
    mod card;
    mod payout;
    pub(super) mod service;
}

#[path = "../../examples/payments"]
mod next {
    mod bank;
    mod card;
    #[path = "../../tests/payments/next_payout.rs"]
    mod payout;
    pub(super) mod service;
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Release {
    First,
    Next,
}

impl Release {
    pub(crate) fn of_this_process() -> Option<Self> {
        let name = std::env::var(VARIABLE).ok()?;
        [Self::First, Self::Next].into_iter().find(|release| format!("{release:?}") == name)
    }

    pub(crate) async fn run(self) {
        let ended = match self {
            Self::First => Box::pin(first::service::run()).await,
            Self::Next => Box::pin(next::service::run()).await,
        };
        // A failed test would wait for its other threads.
        std::process::exit(ended.inspect_err(|fault| eprintln!("{fault}")).is_err().into());
    }
}
