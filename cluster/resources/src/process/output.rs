//! The output of a child process.

use std::io;

use mobula_actors::id::ActorId;
use rustix::process::Pid;
use tokio::net::unix::pipe;
use tracing::Level;

/// The longest line of a child's output; a longer one is cut.
const LINE_BYTES_MAX: usize = 8 << 10;

/// How Rust's standard library begins its last line when there is no memory.
const NO_MEMORY: &[u8] = b"memory allocation of ";

/// A process that works for several owners writes this, a name and a zero byte before what it prints; see
/// `python/mobula/_process/owner.py`.
const OWNER_MARK: &str = "\0mobula owner ";

/// A record of Python's `logging` begins with this and its level, and has zero bytes in place of line breaks; see
/// `python/mobula/_process/log.py`.
const RECORD_MARK: &str = "\0mobula record ";
/// The longest such record.
const RECORD_BYTES_MAX: usize = 64 << 10;

/// What is known of a process by what it printed.
#[derive(Debug, Default)]
pub(super) struct Printed {
    /// It complained that it had no memory.
    pub(super) no_memory: bool,
    pub(super) last_line: String,
}

/// Writes each line into the log until there are no more. Those of a shared process are of no `actor`.
pub(super) async fn log_lines(
    output: pipe::Receiver,
    actor: Option<ActorId>,
    owner: Option<String>,
    pid: Pid,
) -> Printed {
    let actor = actor.map(tracing::field::display);
    let mut printed = Printed::default();
    let mut log = |line: &[u8]| {
        printed.no_memory |= line.starts_with(NO_MEMORY);
        let line = String::from_utf8_lossy(line);
        let (marked, line) = without_marks(&line);
        let (level, text) = level_and_text(line.trim_end());
        let (owner, pid) = (marked.or(owner.as_deref()), pid.as_raw_nonzero());
        match level {
            Level::ERROR => tracing::error!(target: "mobula::process", actor, owner, pid, "{text}"),
            Level::WARN => tracing::warn!(target: "mobula::process", actor, owner, pid, "{text}"),
            _ => tracing::info!(target: "mobula::process", actor, owner, pid, "{text}"),
        }
        if let Some(last) = text.lines().last() {
            last.clone_into(&mut printed.last_line);
        }
    };
    let mut lines = Lines::default();
    let mut buffer = vec![0; LINE_BYTES_MAX];
    while output.readable().await.is_ok() {
        match output.try_read(&mut buffer) {
            Ok(0) => break,
            Ok(count) => lines.split(&buffer[..count], &mut log),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(_) => break,
        }
    }
    lines.rest(&mut log);
    printed
}

/// Returns the owner that the first mark in a line names, and the line without its marks.
fn without_marks(line: &str) -> (Option<&str>, String) {
    let mut parts = line.split(OWNER_MARK);
    let mut text = parts.next().unwrap_or_default().to_owned();
    let mut owner = None;
    for (name, rest) in parts.filter_map(|part| part.split_once('\0')) {
        owner.get_or_insert(name);
        text.push_str(rest);
    }
    (owner, text)
}

/// A line that is no record has the level INFO.
fn level_and_text(line: &str) -> (Level, String) {
    let Some((before, record)) = line.split_once(RECORD_MARK) else {
        return (Level::INFO, line.to_owned());
    };
    let level = match record.chars().next() {
        Some('1') => Level::ERROR,
        Some('2') => Level::WARN,
        _ => Level::INFO,
    };
    (level, before.to_owned() + &record.get(1..).unwrap_or_default().replace('\0', "\n"))
}

/// The line that has begun.
#[derive(Default)]
struct Lines(Vec<u8>);

impl Lines {
    fn split(&mut self, bytes: &[u8], log: &mut impl FnMut(&[u8])) {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.0.extend_from_slice(part);
            let is_record = self.0.starts_with(RECORD_MARK.as_bytes());
            let bytes_max = if is_record { RECORD_BYTES_MAX } else { LINE_BYTES_MAX };
            if part.ends_with(b"\n") || self.0.len() >= bytes_max {
                self.rest(log);
            }
        }
    }

    fn rest(&mut self, log: &mut impl FnMut(&[u8])) {
        if !self.0.is_empty() {
            log(&self.0);
            self.0.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_name_the_owner_of_a_line_and_are_no_part_of_it() {
        let line = "\0mobula owner pay/7\0a\0b\0mobula owner pay/7\0 c";
        assert_eq!(without_marks(line), (Some("pay/7"), "a\0b c".into()));
        assert_eq!(without_marks("plain"), (None, "plain".into()));
    }

    #[test]
    fn lines_are_whole_and_bounded() {
        let mut seen = Vec::new();
        let mut lines = Lines::default();
        let mut log = |line: &[u8]| seen.push(line.to_vec());
        lines.split(b"one\ntw", &mut log);
        lines.split(b"o\n\n", &mut log);
        lines.split(&[b'x'; LINE_BYTES_MAX + 1], &mut log);
        lines.rest(&mut log);
        let sizes: Vec<_> = seen.iter().map(Vec::len).collect();
        assert_eq!((&seen[0][..], &seen[1][..]), (&b"one\n"[..], &b"two\n"[..]));
        assert_eq!(sizes, [4, 4, 1, LINE_BYTES_MAX + 1]);
    }
}
