//! Reads the records that a stream has kept in files, each with the name of its source: an archive, or dead letters.

use std::collections::BTreeSet;
use std::path::Path;

use mobula_actors::Fault;
use mobula_connectors::{
    Fetched, Input, LinesInput, Locator, Outcome, Position, Reader, Record, Rest,
};
use serde::Deserialize;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;

use crate::status::SetAside;

pub(crate) struct KeptInput {
    lines: LinesInput,
    content: Content,
    /// Only the records of this source are read.
    source: Option<String>,
    /// The sources of the other sides of a join.
    foreign: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    Archive,
    DeadLetters,
}

struct KeptReader {
    lines: Box<dyn Reader>,
    content: Content,
    source: Option<String>,
    foreign: Vec<String>,
    /// The sources of all lines so far.
    seen: BTreeSet<String>,
    /// Whether it has begun at the start, and so sees all lines.
    sees_all: bool,
    warnings: Vec<String>,
}

#[derive(Deserialize)]
struct Sourced {
    source: String,
}

impl KeptInput {
    pub(crate) fn new(folder: &Path, content: Content) -> Self {
        Self { lines: LinesInput::new(folder), content, source: None, foreign: Vec::new() }
    }
}

impl Input for KeptInput {
    fn name(&self) -> String {
        self.source.iter().fold(self.lines.name(), |name, source| format!("{name} of {source}"))
    }

    fn set(&mut self, option: &str, value: &str) -> Result<(), String> {
        if option != "source" {
            return self.lines.set(option, value);
        }
        self.source = Some(value.to_owned());
        Ok(())
    }

    fn leave_out(&mut self, sources: Vec<String>) {
        if self.content == Content::DeadLetters {
            self.foreign = sources;
        }
    }

    fn ends(&self) -> bool {
        self.lines.ends()
    }

    /// A rewound stream gets the records of dead letters from their sources again, so it skips all that are there.
    fn positions_at(&self, time: i64) -> Outcome<'_, Vec<(u32, Position)>> {
        if self.content == Content::Archive {
            return self.lines.positions_at(time);
        }
        let (lines, runtime) = (self.lines.clone(), Handle::current());
        Box::pin(async { spawn_blocking(move || runtime.block_on(end_of(lines))).await? })
    }

    fn open<'a>(
        &'a self,
        stream: &'a str,
        partitions: &'a [(u32, Option<Position>)],
    ) -> Outcome<'a, Box<dyn Reader>> {
        Box::pin(async {
            Ok(Box::new(KeptReader {
                lines: self.lines.open(stream, partitions).await?,
                content: self.content,
                source: self.source.clone(),
                foreign: self.foreign.clone(),
                seen: BTreeSet::new(),
                sees_all: partitions.iter().all(|(_, position)| position.is_none()),
                warnings: Vec::new(),
            }) as _)
        })
    }
}

impl Reader for KeptReader {
    fn fetch(&mut self, partition: u32, limit: usize) -> Outcome<'_, Fetched> {
        Box::pin(async move {
            loop {
                let mut fetched = self.lines.fetch(partition, limit).await?;
                let had_lines = !fetched.records.is_empty();
                fetched.records.retain_mut(|record| self.take(record));
                if fetched.rest == Rest::Finished {
                    self.check_source()?;
                }
                if !had_lines || !fetched.records.is_empty() || fetched.rest != Rest::More {
                    return Ok(fetched);
                }
            }
        })
    }

    fn take_warnings(&mut self) -> Vec<String> {
        self.warnings.drain(..).chain(self.lines.take_warnings()).collect()
    }

    fn locator(&self) -> Locator {
        self.lines.locator()
    }
}

impl KeptReader {
    /// Returns whether a line is wanted, and replaces a dead letter by its record.
    fn take(&mut self, record: &mut Record) -> bool {
        let Ok(line) = &record.value else { return true };
        let source = serde_json::from_slice(line).map_or_default(|Sourced { source }| source);
        // No record has caused such a letter, so no source can take it again.
        if self.content == Content::DeadLetters
            && source.is_empty()
            && serde_json::from_slice::<SetAside>(line).is_ok()
        {
            self.warnings.push("the dead letters of timers and of their results are left out, since no source has had them".into());
            return false;
        }
        let is_wanted = self.source.as_ref().is_none_or(|wanted| *wanted == source);
        if is_wanted && self.foreign.contains(&source) {
            self.warnings.push(format!(
                "the dead letters of {source} are left out of a side of a join that it does not feed: merge them into its own side, with `option(\"source\", {source:?})`"
            ));
            self.seen.extend(self.source.clone());
            return false;
        }
        if self.seen.insert(source) && self.seen.len() > 1 && self.source.is_none() {
            self.warnings.push(format!(
                "the records of {:?} are decoded alike: if each needs its own `decode`, merge one source for each, with `option(\"source\", NAME)`",
                self.seen
            ));
        }
        if self.content == Content::DeadLetters {
            let letter = serde_json::from_slice::<SetAside>(line);
            record.value = letter
                .map(|it| it.bytes().into())
                .map_err(|why| format!("it is no dead letter: {why}"));
        }
        is_wanted
    }

    fn check_source(&self) -> Result<(), Fault> {
        match &self.source {
            Some(source)
                if self.sees_all && !self.seen.is_empty() && !self.seen.contains(source) =>
            {
                let names: Vec<_> = self.seen.iter().filter(|name| !name.is_empty()).collect();
                Err(Fault::permanent(format!(
                    "it has no records of that source: name one of {names:?}, or leave the option out"
                )))
            }
            _ => Ok(()),
        }
    }
}

/// Returns the position after the last line, if there is one.
async fn end_of(lines: LinesInput) -> Result<Vec<(u32, Position)>, Fault> {
    let (mut reader, mut end) = (lines.open("", &[(0, None)]).await?, Vec::new());
    loop {
        let Fetched { records, position, rest, .. } = reader.fetch(0, 2_048).await?;
        if !records.is_empty() {
            end = vec![(0, position)];
        }
        if rest != Rest::More {
            return Ok(end);
        }
    }
}
