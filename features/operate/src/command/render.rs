//! Renders pages and log lines for the terminal.

use std::io::{self, ErrorKind, Write};
use std::ops::ControlFlow;

use crate::error::{Context, Result};
use crate::pages::model::{
    Cell, FlameBar, Lane, Meter, NodeCard, Page, PageTable, Section, Style, Tone,
};
use crate::report::LogEntry;
use crate::text;

const TRACK_WIDTH: usize = 60;

/// Writes to standard output, and breaks if the reader has closed the pipe.
pub(super) fn write(bytes: impl AsRef<[u8]>) -> Result<ControlFlow<()>> {
    let mut stdout = io::stdout();
    match stdout.write_all(bytes.as_ref()).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(ControlFlow::Break(())),
        written => written.map(ControlFlow::Continue).context("cannot write the output"),
    }
}

/// Writes a message of the command itself to standard error.
pub(super) fn note(message: &str) {
    // There is no other place to report a failure.
    let _ = io::stderr().write_all(format!("mobula: {message}\n").as_bytes());
}

pub(super) fn page(page: &Page) -> String {
    let mut blocks: Vec<_> = page.sections.iter().map(section).collect();
    if !page.silent.is_empty() {
        blocks.push(vec![format!("No answer from {}.", page.silent.join(", "))]);
    }
    let join = |lines: &Vec<String>| lines.iter().map(|line| escape(line) + "\n").collect();
    blocks.iter().map(join).collect::<Vec<String>>().join("\n")
}

pub(super) fn log_line(LogEntry { node_name, line, .. }: &LogEntry) -> String {
    let (time, level) = (text::date(line.unix_us), format!("{:?}", line.level).to_uppercase());
    let actor = line.actor.as_deref().unwrap_or("-");
    escape(&format!("{time} {level:7} {node_name} {actor} {}", line.text)) + "\n"
}

pub(super) fn log_json(LogEntry { node_name, line, .. }: &LogEntry) -> String {
    let (time, level) = (text::date(line.unix_us), format!("{:?}", line.level).to_uppercase());
    let record = serde_json::json!({
        "time": time, "level": level, "node": node_name, "actor": line.actor, "message": line.text,
    });
    format!("{record}\n")
}

fn section(section: &Section) -> Vec<String> {
    match section {
        Section::Verdict { headline, details, .. } => {
            let details = details.iter().map(|detail| format!("  {}", detail.text));
            [headline.clone()].into_iter().chain(details).collect()
        }
        Section::Charts { title, charts } => {
            let figures = charts.iter().map(|chart| format!("{}: {}", chart.title, chart.value));
            vec![title.clone(), format!("  {}", figures.collect::<Vec<_>>().join("   "))]
        }
        Section::Nodes { nodes } => {
            let columns = ["Node", "State", "CPU used/reserved/total", "Memory", "Activity"];
            table(&PageTable::new("Nodes", columns, nodes.iter().map(node)))
        }
        Section::Facts { facts } => {
            let facts = facts.iter().filter(|(_, value)| !value.links_to("profile"));
            facts.map(|(name, value)| format!("{name:17} {}", value.text)).collect()
        }
        Section::Flame { bars } => bars.iter().map(flame_bar).collect(),
        Section::Timeline { start, length, lanes } => {
            let title =
                format!("Timeline: {length} from {} (# done, x failed, > running)", start.text);
            let lanes = lanes.iter().map(|lane| [Cell::new(&lane.name), Cell::new(track(lane))]);
            table(&PageTable::new(&title, ["Process", "Runs"], lanes))
        }
        Section::Text { title, text } => [title.clone()]
            .into_iter()
            .chain(text.lines().map(|line| format!("  {line}")))
            .collect(),
        Section::Table(rows) => table(rows),
    }
}

/// Draws the bars of a lane with characters. Failures come last, so that nothing hides them.
fn track(lane: &Lane) -> String {
    let mut track = ['.'; TRACK_WIDTH];
    let column =
        |percent: f32| ((percent / 100.0 * TRACK_WIDTH as f32) as usize).min(TRACK_WIDTH - 1);
    for (tone, mark) in [(Tone::Good, '#'), (Tone::Muted, '>'), (Tone::Bad, 'x')] {
        for bar in lane.bars.iter().filter(|bar| bar.label.tone == Some(tone)) {
            track[column(bar.left)..=column(bar.left + bar.width)].fill(mark);
        }
    }
    track.iter().collect()
}

fn flame_bar(FlameBar { name, depth, width, .. }: &FlameBar) -> String {
    format!("{width:5.1}%  {}{name}", " ".repeat(usize::from(*depth)))
}

fn node(node: &NodeCard) -> [Cell; 5] {
    let amounts = |Meter { total, reserved, used, .. }: &Meter| {
        let used = used.as_ref().map_or("?", |used| &used.text);
        Cell::new(format!("{used} / {} / {total}", reserved.text).replace(" cores /", " /"))
    };
    let [cpu, memory] = [0, 1].map(|at| node.meters.get(at).map_or_default(amounts));
    [node.name.clone(), node.state.clone(), cpu, memory, Cell::new(&node.activity)]
}

fn table(table: &PageTable) -> Vec<String> {
    let Some(first) = table.rows.first() else {
        return vec![table.title.clone(), format!("  {}", table.empty)];
    };
    let rows = || [&table.columns].into_iter().chain(&table.rows);
    let mut lines = vec![String::new(); table.rows.len() + 1];
    for (column, sample) in first.iter().enumerate() {
        let width = rows().map(|row| row[column].text.chars().count()).max().unwrap_or(0).min(200);
        for (line, row) in lines.iter_mut().zip(rows()) {
            *line += &match sample.style {
                Some(Style::Number) => format!("  {:>width$}", row[column].text),
                _ => format!("  {:width$}", row[column].text),
            };
        }
    }
    [&table.title].into_iter().chain(&lines).map(|line| line.trim_end().to_owned()).collect()
}

/// Escapes control characters, so that names and messages cannot send commands to the terminal.
fn escape(text: &str) -> String {
    let escape = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.into() };
    text.chars().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_do_not_reach_the_terminal() {
        let table = PageTable::new("Log", ["Message"], [[Cell::new("\x1b[2J\nü")]]);
        assert_eq!(page(&Page::new("", [table.or("")])), "Log\n  Message\n  \\u{1b}[2J\\nü\n");
    }
}
