//! `mobula flows retry --from`, which lists the runs that an outage has ended or stopped, and then retries them.

use clap::Args;
use mobula_command::{printable, table};
use serde_json::{Value, json};

use super::{Result, STORED, parse_time};
use crate::codec::Name;
use crate::error::JournalError;
use crate::inspect::summary;
use crate::journal::Journal;
use crate::status::{OUT_OF_RETRIES, WARNING};
use crate::store::sql;
use crate::time::Millis;
use crate::workflow::versions::unversioned;

#[derive(Debug, Args)]
pub(super) struct Span {
    /// In place of an id, list the runs that have failed or run out of retries since this time, such as
    /// 2027-03-01T14:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "id")]
    from: Option<Millis>,
    /// The last time that counts. The default is now.
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "id")]
    to: Option<Millis>,
    /// Only the runs whose reason contains this text.
    #[arg(long, value_name = "TEXT", conflicts_with = "id")]
    reason: Option<String>,
    /// Retry the listed runs that can continue.
    #[arg(long, conflicts_with = "id")]
    yes: bool,
}

impl Span {
    /// Returns the runs in the span, each with the reason why it cannot continue, if there is one.
    pub(super) async fn retry(&self, journal: &Journal, kind: Option<&str>) -> Result<Value> {
        let query = sql!(
            "SELECT kind, name, status, reason, changed_at, wake_at FROM mobula_actor
             WHERE status <> 'idle' AND (status = 'failed' OR (status = 'stuck' AND reason LIKE $3))
             AND changed_at BETWEEN $1 AND $2 ORDER BY changed_at, id",
            self.from.unwrap_or_default(),
            self.to.unwrap_or(Millis::MAX),
            format!("{OUT_OF_RETRIES}%"),
        );
        let mut runs = Vec::new();
        for run in journal.select::<_, Vec<_>>(query, summary).await? {
            let is_of_kind = kind.is_none_or(|it| it == run.kind || it == unversioned(&run.kind));
            if !is_of_kind || !run.reason.contains(self.reason.as_deref().unwrap_or_default()) {
                continue;
            }
            let workflow = Name::new(&run.kind, &run.id);
            let (refusal, warning) = match journal.retry_of(&workflow).await {
                Ok((command, warning)) if self.yes => {
                    journal.command(workflow, &command).await.map(|()| (None, warning))?
                }
                Ok((_, warning)) => (None, warning),
                Err(JournalError::Invalid(why) | JournalError::Unreadable(why)) => {
                    (Some(why), None)
                }
                Err(error) => return Err(error.into()),
            };
            runs.push(
                json!({ "id": run.id, "kind": run.kind, "reason": run.reason, "refusal": refusal, "warning": warning }),
            );
        }
        Ok(json!({ "runs": runs, "stored": self.yes }))
    }
}

pub(super) fn text(outcome: &Value) -> String {
    let runs = outcome["runs"].as_array().map_or_default(Vec::as_slice);
    let mut rows = vec![["ID", "KIND", "REASON", "LEFT OUT BECAUSE"].map(String::from)];
    let cell = |run: &Value, field| printable(run[field].as_str().unwrap_or_default());
    rows.extend(runs.iter().map(|run| ["id", "kind", "reason", "refusal"].map(|it| cell(run, it))));
    let count = runs.iter().filter(|run| run["refusal"].is_null()).count();
    let next = if outcome["stored"] == true { STORED } else { "add --yes to retry them" };
    let warned = runs.iter().filter(|run| run["warning"].is_string());
    let line = |run| format!("{WARNING}{}: {}\n", cell(run, "id"), cell(run, "warning"));
    let warnings = String::from_iter(warned.map(line));
    match count {
        0 => format!("{}no run can continue\n", table(&rows)),
        _ => format!("{}{warnings}{count} can continue: {next}\n", table(&rows)),
    }
}
