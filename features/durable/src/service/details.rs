//! What the dashboard shows of one workflow or entity.
//!
//! Observers of a cluster need not be allowed to read its journal, so inputs and results appear only with
//! [`Durable::show_values`].

use mobula_node::{StatusTable, StatusValue};

use super::Durable;
use super::status::time;
use crate::error::Result;
use crate::host::Host;
use crate::inspect::{StepReport, WorkflowReport};
use crate::status::Status;
use crate::store::{Row, sql};

/// A longer value is cut. `mobula flows show` prints it whole.
const SHOWN_CHARACTERS_MAX: usize = 500;

/// What the journal says about an entity without reading its records.
struct Entity {
    status: Status,
    is_active: bool,
    reason: String,
    commits: i64,
    waiting: i64,
    set_aside: i64,
}

/// Returns an error or no tables if the journal has no actor of this kind and name.
pub(super) async fn tables(
    Durable { journal, shows_values, .. }: &Durable,
    host: &dyn Host,
    name: &str,
) -> Result<Vec<StatusTable>> {
    let kind = host.kind();
    if host.is_workflow() {
        let report = journal.report(kind, name).await?;
        let values = shows_values.then(|| values(&report));
        let summary = workflow(&report, *shows_values);
        let tables = [Some(summary), warnings(&report), Some(steps(&report)), values];
        return Ok(tables.into_iter().flatten().collect());
    }
    let query = sql!(
        "SELECT status, node, reason,
             (SELECT coalesce(max(sequence), 0) FROM mobula_record WHERE actor = mobula_actor.id),
             (SELECT count(due_at) FROM mobula_message WHERE name = $2 AND kind = $1),
             (SELECT count(*) - count(due_at) FROM mobula_message WHERE name = $2 AND kind = $1)
         FROM mobula_actor WHERE kind = $1 AND name = $2",
        kind,
        name,
    );
    let found = journal.select::<_, Vec<_>>(query, Entity::read).await?;
    Ok(found.into_iter().map(|entity| entity.table(kind, name)).collect())
}

impl Entity {
    fn read(row: &Row) -> Result<Self> {
        Ok(Self {
            status: Status::parse(row.text(0)?),
            is_active: !row.text(1)?.is_empty(),
            reason: row.text(2)?.to_owned(),
            commits: row.integer(3)?,
            waiting: row.integer(4)?,
            set_aside: row.integer(5)?,
        })
    }

    fn table(self, kind: &str, key: &str) -> StatusTable {
        let columns =
            ["Key", "Kind", "Status", "Reason", "Commits", "Messages and timers", "Set aside"];
        let status = match self.status {
            Status::Idle if self.is_active => "in memory",
            Status::Idle => "asleep until its next message",
            status => status.as_str(),
        };
        let counts = [self.commits, self.waiting, self.set_aside].map(i64::unsigned_abs);
        let texts = [key, kind, status, &self.reason];
        let mut table = StatusTable::new("Entity", columns);
        table.push(texts.map(StatusValue::from).into_iter().chain(counts.map(StatusValue::from)));
        table
    }
}

fn workflow(
    WorkflowReport { summary, used, .. }: &WorkflowReport,
    shows_values: bool,
) -> StatusTable {
    let columns = ["Kind", "Status", "Reason", "Since", "Used", "Input and results"];
    let used: Vec<_> = used.iter().map(|(unit, amount)| format!("{amount} {unit}")).collect();
    let mut table = StatusTable::new("Workflow", columns);
    table.push([
        summary.kind.as_str().into(),
        summary.status.as_str().into(),
        summary.reason.as_str().into(),
        summary.since_ms.map(time).into(),
        used.join(", ").into(),
        if shows_values { "below" } else { "`mobula flows show` prints them" }.into(),
    ]);
    table
}

fn warnings(report: &WorkflowReport) -> Option<StatusTable> {
    let mut table = StatusTable::new("Warnings", ["Warning"]);
    report.warnings.iter().for_each(|text| table.push([StatusValue::Warning(text.clone())]));
    (!report.warnings.is_empty()).then_some(table)
}

/// The latest step comes first, since a long table is cut.
fn steps(report: &WorkflowReport) -> StatusTable {
    let title = format!("Steps of {}", report.summary.kind);
    let mut table = StatusTable::new(title, ["Step", "Name", "Reached", "Attempts", "Outcome"]);
    for step in report.steps.iter().rev() {
        let StepReport { number, description, reached_ms, attempts, output, error, .. } = step;
        let outcome = match (output, error) {
            (Some(_), _) => "done".into(),
            (None, Some(error)) => StatusValue::Warning(error.clone()),
            (None, None) => "open".into(),
        };
        let [number, attempts] = [*number, *attempts].map(|count| u64::from(count).into());
        table.push([number, description.as_str().into(), time(*reached_ms), attempts, outcome]);
    }
    table
}

/// Of the arguments of steps, the journal has only those of a step that has been in doubt.
fn values(report: &WorkflowReport) -> StatusTable {
    let mut table = StatusTable::new("Inputs and results", ["Of", "Input", "Result"]);
    let of_workflow = "the workflow".into();
    table.push([of_workflow, shown(Some(&report.input)), shown(report.output.as_ref())]);
    for StepReport { number, description, arguments, output, .. } in report.steps.iter().rev() {
        let of_step = format!("step {number}, {description}").into();
        table.push([of_step, shown(arguments.as_ref()), shown(output.as_ref())]);
    }
    table
}

fn shown(value: Option<&impl ToString>) -> StatusValue {
    let mut text = value.map_or_default(ToString::to_string);
    if let Some((end, _)) = text.char_indices().nth(SHOWN_CHARACTERS_MAX) {
        text.replace_range(end.., "…");
    }
    text.into()
}
