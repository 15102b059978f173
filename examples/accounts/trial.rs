//! Measures one half of the run.

use std::time::Instant;

use futures::future::try_join_all;
use mobula::machine::Rng;
use mobula::prelude::*;

use crate::flags::{Flags, ONE_PANICS_IN};
use crate::payer::{Bank, Payer, PayerMethods};
use crate::report::{Audit, Claims, Half};
use crate::{WHOLE_RUN, memory};

/// Opens the accounts, has the payments made, and audits the books.
pub async fn measure(
    node: &Node,
    flags: Flags,
    victims: u32,
    open: impl Future<Output = Result<Bank, Fault>>,
) -> Result<Half, Fault> {
    let (before, began) = (memory::kibibytes("VmRSS"), Instant::now());
    let bank = open.await?;
    let start_s = began.elapsed().as_secs_f64();
    let grown = memory::kibibytes("VmRSS").zip(before).map(|(now, then)| now.saturating_sub(then));

    let began = Instant::now();
    let claims = pay(node, flags, victims, &bank).await?;
    let pay_s = began.elapsed().as_secs_f64();

    let statements = bank.statements().await?;
    let audit = Audit::of(&statements, &claims);
    let messages = statements.iter().map(|statement| statement.messages).sum();
    Ok(Half {
        start_s,
        bytes_per_actor: grown.map(|kibibytes| (kibibytes << 10) / u64::from(flags.actors)),
        pay_s,
        paid: claims.paid.len(),
        refused: claims.refused,
        unknown: claims.unknown.len(),
        messages,
        messages_per_s: messages as f64 / pay_s,
        exact: audit.is_exact(),
        audit,
        ..Half::default()
    })
}

/// Deals the payments and the victims out to the payers, and collects what they were told.
async fn pay(node: &Node, flags: Flags, victims: u32, bank: &Bank) -> Result<Claims, Fault> {
    let (mut seeds, mut runs) = (Rng::new(flags.seed), Vec::new());
    for number in 0..flags.payers {
        let share = |of: u32| (number..of).step_by(flags.payers as usize);
        let payer = Payer {
            bank: bank.clone(),
            accounts: flags.actors,
            victims: share(victims).map(|victim| victim * ONE_PANICS_IN).collect(),
            random: Rng::new(seeds.next_u64()),
        };
        let payer = node.spawn(Payer::spec(payer).temporary()).await?;
        runs.push(payer.run(share(flags.payments())).timeout(WHOLE_RUN).into_future());
    }
    let mut all = Claims::default();
    for claims in try_join_all(runs).await? {
        all.paid.extend(claims.paid);
        all.unknown.extend(claims.unknown);
        all.refused += claims.refused;
    }
    Ok(all)
}
