//! The output of `mobula flows` for a terminal.

use mobula_command::{printable, table};

use crate::inbox::WorkflowPage;
use crate::inspect::{Overview, StepReport, Summary, WorkflowReport};
use crate::status::Status;
use crate::time::{Clock, Millis};

/// The number of characters of a value that are shown. `--json` has all of it.
const VALUE_CHARS_MAX: usize = 100;

pub(super) fn overview(overview: &Overview) -> String {
    let counts: Vec<_> =
        overview.counts.iter().map(|(status, count)| format!("{count} {status}")).collect();
    let mut text = summaries(&overview.actors);
    text += &if counts.is_empty() { "no workflows\n".into() } else { counts.join(", ") + "\n" };
    for (kind, count) in &overview.backlog {
        text += &format!("messages waiting for {}: {count}\n", printable(kind));
    }
    for schedule in &overview.schedules {
        let next = match schedule.is_paused {
            true => "paused".to_owned(),
            false => format!("next {}", relative(schedule.next_ms)),
        };
        text += &format!("schedule {}: {next}\n", printable(&schedule.name));
    }
    for incident in &overview.incidents {
        let (cause, times) = (&incident.cause, incident.times);
        text += &format!(
            "{cause} ({times}, last {}): {}\n",
            relative(incident.last_ms),
            printable(&incident.detail)
        );
    }
    text
}

pub(super) fn report(report: &WorkflowReport) -> String {
    let mut text = summaries(std::slice::from_ref(&report.summary));
    text += &format!("\ninput: {}\n", value(&report.input));
    if report.continued > 0 {
        text += &format!("continued as new: {}\n", report.continued);
    }
    text.extend(report.output.iter().map(|output| format!("output: {}\n", value(output))));
    text.extend(
        report.used.iter().map(|(unit, amount)| format!("used: {amount} {}\n", printable(unit))),
    );
    for (name, published) in &report.published {
        text += &format!("published {}: {}\n", printable(name), value(published));
    }
    text.extend(report.warnings.iter().map(|warning| format!("warning: {}\n", printable(warning))));
    text.extend(
        report.unreceived.iter().map(|name| format!("not received: {}\n", printable(name))),
    );
    let header = ["STEP", "NAME", "REACHED", "ATTEMPTS", "RESULT"].map(String::from);
    let rows: Vec<_> = std::iter::once(header).chain(report.steps.iter().map(step)).collect();
    text + "\n" + &table(&rows)
}

pub(super) fn list(page: &WorkflowPage) -> String {
    let mut rows = vec![["STATUS", "ID", "KIND", "SINCE", "REASON", "PUBLISHED"].map(String::from)];
    for info in &page.workflows {
        let published =
            (!info.published.is_empty()).then(|| value(&serde_json::json!(info.published)));
        rows.push([
            info.status.to_string(),
            printable(&info.id),
            printable(&info.kind),
            info.since_ms.map_or_default(relative),
            printable(&info.reason),
            published.unwrap_or_default(),
        ]);
    }
    match (page.workflows.is_empty(), page.next) {
        (true, None) => "no workflows\n".into(),
        (_, None) => table(&rows),
        (_, Some(_)) => table(&rows) + "more may follow: raise --limit\n",
    }
}

fn summaries(actors: &[Summary]) -> String {
    let mut rows = vec![["STATUS", "ID", "KIND", "SINCE", "REASON"].map(String::from)];
    for actor in actors {
        let mut reason = printable(&actor.reason);
        if let Some(until) = actor.until_ms.filter(|_| actor.status <= Status::Waiting) {
            reason += &format!("; due {}", relative(until));
        }
        let since = actor.since_ms.map_or_default(relative);
        rows.push([
            actor.status.to_string(),
            printable(&actor.id),
            printable(&actor.kind),
            since,
            reason,
        ]);
        if let Some(remedy) = &actor.remedy {
            rows.push(["", "", "", "", &format!("→ {}", printable(remedy))].map(String::from));
        }
    }
    if actors.is_empty() { String::new() } else { table(&rows) }
}

fn step(step: &StepReport) -> [String; 5] {
    let error = step.error.as_ref().map(|error| format!("error: {}", printable(error)));
    let arguments = step.arguments.as_ref().map(|text| format!("arguments: {}", printable(text)));
    let result = step.output.as_ref().map(value).or(error).or(arguments).unwrap_or_default();
    let result =
        step.chosen.iter().fold(result, |result, chosen| format!("choice {chosen}: {result}"));
    [
        step.number.to_string(),
        printable(&step.description),
        relative(step.reached_ms),
        step.attempts.to_string(),
        result,
    ]
}

fn value(value: &serde_json::Value) -> String {
    let text = printable(&value.to_string());
    match text.char_indices().nth(VALUE_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

fn relative(time: Millis) -> String {
    let now = Clock::System.now();
    let span = match now.abs_diff(time) / 1_000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} d", seconds / 86_400),
    };
    if time > now { format!("in {span}") } else { format!("{span} ago") }
}
