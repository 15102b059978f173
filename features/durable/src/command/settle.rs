//! `mobula flows settle --done`. Only the code of a workflow knows what a step may return, so the command waits
//! to see whether a node accepts the output.

use mobula_command::printable;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::Result;
use crate::codec::Name;
use crate::journal::Journal;
use crate::limits::{BACKOFF_MIN, SCAN_INTERVAL};
use crate::store::sql;
use crate::workflow::settlement::REFUSED;

/// Stores an output for the step in doubt. Returns `None` once that is recorded, and otherwise why it is not.
pub(super) async fn done(
    journal: &Journal,
    workflow: Name,
    output: &Value,
) -> Result<Option<String>> {
    let Name { kind, name } = &workflow;
    journal.settle(kind, name, output).await?;
    let deadline = Instant::now() + 2 * SCAN_INTERVAL;
    while Instant::now() < deadline {
        let errors = "SELECT error FROM mobula_message WHERE kind = $1 AND name = $2 ORDER BY id";
        let errors: Vec<_> = journal
            .select(sql!(errors, &**kind, &**name), |row| Ok(row.text(0)?.to_owned()))
            .await?;
        match errors.last() {
            Some(error) if error.is_empty() => sleep(BACKOFF_MIN).await,
            Some(error) => return Ok(Some(printable(error))),
            None => {
                let (summary, _) = journal.history(&workflow).await?;
                return match summary.reason.contains(REFUSED) {
                    true => Err(format!("it is still {}", printable(&summary.reason)).into()),
                    false => Ok(None),
                };
            }
        }
    }
    Ok(Some("no node has checked it so far".into()))
}
