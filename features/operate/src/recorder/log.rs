//! The recent log lines of a node.

use std::collections::VecDeque;

use mobula_actors::id::NodeId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::report::{Level, LogEntry, LogFilter, LogLine, ROWS_MAX, now_us};
use crate::text;

const LOG_BYTES_MAX: usize = 2 << 20;
/// Failures are also kept separately, so that a busy log does not displace them.
const FAILURES_BYTES_MAX: usize = 256 << 10;
const LINE_BYTES_MAX: usize = 2_000;
/// An error can have a traceback.
const ERROR_BYTES_MAX: usize = 32 << 10;
/// An answer has this much of whole errors, so that it stays below the size limit of a message.
const WHOLE_BYTES_MAX: usize = 256 << 10;
pub(super) const NAME_BYTES_MAX: usize = 200;

#[derive(Debug, Default)]
pub(super) struct Log {
    pub(super) lines: Mutex<Lines>,
    pub(super) failures: Mutex<Lines>,
    pub(super) written: Notify,
}

/// A ring of lines in the order of their numbers.
#[derive(Debug, Default)]
pub(super) struct Lines {
    lines: VecDeque<LogLine>,
    bytes: usize,
}

impl Log {
    pub(super) fn write(&self, level: Level, actor: Option<String>, text: String) {
        self.append(LogLine { number: 0, unix_us: 0, level, actor, failed_kind: None, text });
    }

    pub(super) fn write_failure(&self, actor: String, kind: String, text: String) {
        let (level, actor, failed_kind) = (Level::Error, Some(actor), Some(kind));
        self.append(LogLine { number: 0, unix_us: 0, level, actor, failed_kind, text });
    }

    fn append(&self, mut line: LogLine) {
        let mut lines = self.lines.lock();
        line.number = lines.last_number() + 1;
        // Pages are delimited by time, so no two lines may have the same one.
        line.unix_us = now_us().max(lines.last().map_or(0, |last| last.unix_us + 1));
        if line.failed_kind.is_some() {
            self.failures.lock().push(line.clone(), FAILURES_BYTES_MAX);
        }
        lines.push(line, LOG_BYTES_MAX);
        drop(lines);
        self.written.notify_one();
    }
}

impl Lines {
    pub(super) fn push(&mut self, mut line: LogLine, bytes_max: usize) {
        let is_error = line.level == Level::Error && line.failed_kind.is_none();
        text::truncate(&mut line.text, if is_error { ERROR_BYTES_MAX } else { LINE_BYTES_MAX });
        for name in line.actor.iter_mut().chain(&mut line.failed_kind) {
            text::truncate(name, NAME_BYTES_MAX);
        }
        self.bytes += size(&line);
        self.lines.push_back(line);
        while self.bytes > bytes_max
            && let Some(oldest) = self.lines.pop_front()
        {
            self.bytes -= size(&oldest);
        }
    }

    pub(super) fn last(&self) -> Option<&LogLine> {
        self.lines.back()
    }

    pub(super) fn last_number(&self) -> u64 {
        self.last().map_or(0, |line| line.number)
    }

    /// Returns the newest lines after `number` that fit into `bytes_max`, oldest first.
    pub(super) fn tail(&self, number: u64, bytes_max: usize) -> Vec<LogLine> {
        let mut bytes = 0;
        let fits = |line: &&LogLine| {
            bytes += size(line);
            line.number > number && bytes <= bytes_max
        };
        let count = self.lines.iter().rev().take_while(fits).count();
        self.lines.range(self.lines.len() - count..).cloned().collect()
    }

    /// Returns the matching lines, given the node that wrote them.
    pub(super) fn select(&self, node: NodeId, name: &str, filter: &LogFilter) -> Vec<LogEntry> {
        if !filter.node.is_empty() && filter.node != name {
            return Vec::new();
        }
        let seen = filter.after.as_ref().and_then(|after| after.get(&node)).copied().unwrap_or(0);
        let unseen = self.lines.range(self.lines.partition_point(|line| line.number <= seen)..);
        let entry = |line: &LogLine| LogEntry { node, node_name: name.into(), line: line.clone() };
        let matching = unseen.filter(|line| matches(filter, line)).map(entry);
        let limit = filter.limit.min(ROWS_MAX);
        match filter.after {
            Some(_) => matching.take(limit).collect(),
            None => matching.rev().take(limit).collect(),
        }
    }
}

/// Leaves the first long errors whole, and cuts the others.
pub(super) fn shorten(entries: &mut [LogEntry]) {
    let mut bytes = 0;
    for entry in entries.iter_mut().filter(|entry| entry.line.text.len() > LINE_BYTES_MAX) {
        bytes += entry.line.text.len();
        if bytes > WHOLE_BYTES_MAX {
            text::truncate(&mut entry.line.text, LINE_BYTES_MAX);
        }
    }
}

fn matches(filter: &LogFilter, line: &LogLine) -> bool {
    let is_wanted = |names: &String| filter.actors.iter().any(|wanted| has_name(names, wanted));
    line.level >= filter.level
        && (!filter.failures_only || line.failed_kind.is_some())
        && filter.before_us.is_none_or(|before| line.unix_us < before)
        && (filter.actors.is_empty() || line.actor.as_ref().is_some_and(is_wanted))
        && (line.text.contains(&filter.text) || line.failed_kind.as_ref() == Some(&filter.text))
}

/// The names of a line are separated by `/`, as in `checkout/order-7/ID`. A name may contain that too.
fn has_name(names: &str, wanted: &str) -> bool {
    names.match_indices(wanted).any(|(start, _)| {
        let (before, after) = (&names[..start], &names[start + wanted.len()..]);
        (before.is_empty() || before.ends_with('/')) && (after.is_empty() || after.starts_with('/'))
    })
}

fn size(line: &LogLine) -> usize {
    let names: usize = line.actor.iter().chain(&line.failed_kind).map(String::len).sum();
    size_of::<LogLine>() + line.text.len() + names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_found_by_each_of_its_names_but_not_by_a_part_of_one() {
        let found = ["pay", "eu/7", "1a.2", "pay/eu/7", "pa", "1a", ""]
            .map(|wanted| has_name("pay/eu/7/1a.2", wanted));
        assert_eq!(found, [true, true, true, true, false, false, false]);
    }

    #[test]
    fn a_flood_of_lines_is_bounded_and_displaces_no_failure() {
        let log = Log::default();
        log.write_failure("a".into(), "Cart".into(), "failed".into());
        (0..2_000).for_each(|_| log.write(Level::Info, None, "€".repeat(1_000)));
        let lines = log.lines.lock().tail(0, usize::MAX);
        assert!(lines.iter().map(size).sum::<usize>() <= LOG_BYTES_MAX);
        assert!(lines.iter().all(|line| line.text.ends_with("€…")));
        assert_eq!(log.failures.lock().last().unwrap().text, "failed");
    }
}
