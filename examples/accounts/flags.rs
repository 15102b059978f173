//! The command line.

use clap::{CommandFactory, Parser, error::ErrorKind, value_parser};

pub const ONE_PANICS_IN: u32 = 100;

/// Moves money between accounts, each an actor, and checks that none appeared or vanished: first
/// without a supervisor, then while one account in a hundred panics under one.
#[derive(Clone, Copy, Parser)]
#[command(name = "accounts")]
pub struct Flags {
    /// Accounts, 2 to 10000000
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = value_parser!(u32).range(2..=10_000_000))]
    pub actors: u32,
    /// Payments in each half; without it two for each account
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=1_000_000_000))]
    payments: Option<u32>,
    /// Actors that order payments, each one after the other, 1 to 4096
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = value_parser!(u32).range(1..=4_096))]
    pub payers: u32,
    /// Seed of payments and panics
    #[arg(long, value_name = "S", default_value_t = 7)]
    pub seed: u64,
    /// Print the result as one JSON object on the last line
    #[arg(long)]
    pub json: bool,
}

impl Flags {
    /// Ends the process with exit code 2 if the flags cannot be used.
    pub fn from_command_line() -> Self {
        let flags = Self::parse();
        let (payments, victims) = (flags.payments(), flags.victims());
        if payments < victims {
            let message = format!(
                "--payments {payments} is less than one for each of the {victims} accounts that are \
             to panic; use at least {victims}, or fewer --actors"
            );
            Self::command().error(ErrorKind::ArgumentConflict, message).exit();
        }
        flags
    }

    pub fn payments(self) -> u32 {
        self.payments.unwrap_or(2 * self.actors)
    }

    pub fn victims(self) -> u32 {
        (self.actors / ONE_PANICS_IN).max(1)
    }
}
