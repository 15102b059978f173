//! One run of a job on one node: finishes the rounds that were begun, adds those that are wanted, and reports.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use futures::future::BoxFuture;
use mobula_node::Node;

use super::round::{Earlier, Findings, Past, Rounds, Target};
use super::site::{Definition, Site};
use crate::error::Result;
use crate::limits::{LEFT_OUT_NAMES_MAX, NOTES_MAX};
use crate::listing::Pipelines;
use crate::output::{BAD, Identity, Layout, Output, PLAN, Plan, Stamps, Summary, settle};
use crate::progress::{self, Report};
use crate::source::ReadOptions;

#[inline(never)]
pub(crate) fn run(
    mut definition: Definition,
    target: Target,
    node: &Node,
) -> BoxFuture<'static, Result<Report>> {
    let listed = node.extension::<Pipelines>().map(|all| all.add(&target.folder));
    if let Some(listed) = listed.clone() {
        let observer = definition.observer.unwrap_or_else(progress::display);
        definition.observer = Some(Arc::new(move |progress| {
            listed.observe(progress);
            observer(progress);
        }));
    }
    let began = Instant::now();
    let running = Site::run(node.clone(), move |site| {
        Ok(Job::completed(Rounds::new(&definition, &target, site)?)?.report(began))
    });
    Box::pin(async move {
        let result = running.await;
        listed.inspect(|listed| listed.finish(&result));
        result
    })
}

/// Runs a job for another one, which lists it and reports for it.
pub(super) fn run_step(
    definition: Definition,
    target: Target,
    node: &Node,
) -> BoxFuture<'static, Result<Findings>> {
    Site::run(node.clone(), move |site| {
        Ok(Job::completed(Rounds::new(&definition, &target, site)?)?.rounds.findings.into_inner())
    })
}

struct Job<'a> {
    rounds: Rounds<'a>,
    /// The rounds that are finished, and their pieces.
    plans: Vec<Plan>,
    parts: Vec<Summary>,
}

impl<'a> Job<'a> {
    fn completed(rounds: Rounds<'a>) -> Result<Self> {
        let mut job = Self { rounds, plans: Vec::new(), parts: Vec::new() };
        job.complete().map(|()| job)
    }

    fn complete(&mut self) -> Result<()> {
        let Rounds { target, ref output, .. } = self.rounds;
        if output.is_half_cleared()? {
            output.clear(&target.layout)?;
        }
        let mut stored =
            if target.earlier == Earlier::Overwrite { Vec::new() } else { output.plans()? };
        check_retried_pieces(output, &stored)?;
        self.note_changed_file(&stored)?;
        let has_grown = stored.iter().skip(1).any(|plan| plan.retried.is_empty());
        let mut new_files = BTreeSet::new();
        if !stored.is_empty() && (target.appends || has_grown) {
            new_files = self.new_files(&mut stored)?;
        } else {
            self.rounds.read(Past::default(), None)?;
            stored = output.plans()?;
        }
        self.continue_rounds(stored)?;
        if target.retries_bad {
            self.retry_bad_rows()?;
        }
        if !new_files.is_empty() {
            self.rounds.read(self.past(), Some(new_files))?;
            self.finish(self.plans.len() + 1)?;
        }
        Ok(())
    }

    /// The build of a program does not cover the files that it reads, but its arguments often name them.
    fn note_changed_file(&self, stored: &[Plan]) -> Result<()> {
        let Rounds { definition, target, ref output, ref findings, .. } = self.rounds;
        let stage = definition.stages.iter().find(|stage| stage.version.is_none());
        let (Some(stage), Some(first), Earlier::Continue) = (stage, stored.first(), target.earlier)
        else {
            return Ok(());
        };
        let began_us = output.find(PLAN)?.map_or(i64::MAX, |plan| plan.modified_us);
        // A file that is moved into place keeps its `mtime`, but gets a new `ctime`.
        let has_changed = |path: &&str| {
            std::fs::metadata(path).is_ok_and(|it| {
                it.is_file() && it.ctime() * 1_000_000 + it.ctime_nsec() / 1000 > began_us
            })
        };
        let arguments = Vec::from_iter(std::env::args_os().skip(1));
        let paths = arguments.iter().filter_map(|it| it.to_str());
        let paths = paths.flat_map(|it| [it, it.split_once('=').unwrap_or_default().1]);
        let changed = Vec::from_iter(paths.filter(has_changed));
        if !changed.is_empty() && output.has_parts(first)? {
            findings.borrow_mut().notes.extend(changed.iter().map(|path| format!(
                "{path} has changed since the job began: if the stage `{}` reads it, the finished rows are out of date, so use `overwrite`",
                stage.name
            )));
        }
        Ok(())
    }

    /// The files that no round has. Fails if the others have changed.
    fn new_files(&self, stored: &mut Vec<Plan>) -> Result<BTreeSet<String>> {
        let Rounds { definition, target, ref output, site, .. } = self.rounds;
        let options = ReadOptions { rules: stored[0].rules, ..definition.options.clone() };
        let (files, left_out) = definition.input.files(&options, &site.control)?;
        self.rounds.findings.borrow_mut().left_out = left_out;
        let mut now = Identity::stamps(&files);
        stored[0]
            .job
            .check_reading(&definition.input.description())
            .map_err(|it| output.changed(it))?;
        if let [_, .., last] = &stored[..]
            && target.appends
            && last.job.files.iter().any(|(name, stamp)| now.get(name) != Some(stamp))
            && !output.has_parts(last)?
        {
            // A new file was at fault, and has been corrected or removed.
            output.withdraw(stored.len() - 1)?;
            stored.pop();
        }
        let mut known: Stamps = stored.iter().flat_map(|plan| plan.job.files.clone()).collect();
        let new: BTreeSet<_> =
            now.keys().filter(|name| !known.contains_key(*name)).cloned().collect();
        let place = |name: &String| options.storage.absolute(Path::new(name));
        let places: BTreeMap<_, _> = known.keys().map(|name| (place(name), name)).collect();
        if let Some((name, before)) = new.iter().find_map(|it| Some((it, places.get(&place(it))?)))
        {
            return Err(
                output.changed(format!("it has read {name} as {before}; spell the path as before"))
            );
        }
        if target.appends {
            // Files that are done may be moved away.
            known.retain(|name, _| now.contains_key(name));
            now.retain(|name, _| !new.contains(name));
        }
        Identity::check_files(&known, &now).map_err(|difference| output.changed(difference))?;
        Ok(new)
    }

    /// Pieces can be missing in any round, since users may remove a part to have it computed again.
    fn continue_rounds(&mut self, stored: Vec<Plan>) -> Result<()> {
        self.rounds.check_against(Past { plans: &stored, parts: &[] })?;
        for (round, plan) in stored.iter().enumerate() {
            if self.rounds.output.missing(plan)?.is_empty() {
                continue;
            }
            if round > 0 {
                self.settle(stored[..round].to_vec())?;
            }
            match plan.retried.is_empty() {
                true => {
                    self.rounds.read(self.past(), Some(plan.job.files.keys().cloned().collect()))?
                }
                false => self.rounds.retry(self.past(), plan)?,
            }
        }
        self.finish(stored.len())
    }

    fn retry_bad_rows(&mut self) -> Result<()> {
        let (can, cannot): (Vec<_>, Vec<_>) =
            self.current().partition(|(_, part)| part.retry_file.is_some());
        let pieces: Vec<_> = can.iter().map(|(piece, part)| (*piece, part.bad_rows)).collect();
        if cannot.iter().any(|(_, part)| part.bad_rows > 0) {
            let note = "rows that could not be read, or that a step or an earlier release has set aside, are not tried again";
            self.rounds.findings.borrow_mut().notes.push(note.into());
        }
        let Some(last) = self.plans.last().filter(|_| !pieces.is_empty()) else { return Ok(()) };
        self.rounds.retry(self.past(), &last.retrying(&pieces, &self.rounds.definition.stages))?;
        self.finish(self.plans.len() + 1)
    }

    /// Settles so many rounds, and marks the folder as finished unless another node has begun a further one.
    fn finish(&mut self, rounds: usize) -> Result<()> {
        let mut plans = self.rounds.output.plans()?;
        plans.truncate(rounds);
        if plans.len() < rounds.max(1) {
            return Err(self.rounds.output.error("files were removed from it"));
        }
        self.settle(plans)?;
        let bad = self.current().filter_map(|(_, part)| part.bad_file.as_ref());
        let retries = self.parts.iter().filter_map(|part| part.retry_file.as_ref());
        self.rounds.output.finish(rounds, &bad.chain(retries).collect())
    }

    fn settle(&mut self, plans: Vec<Plan>) -> Result<()> {
        let Rounds { definition, ref output, site, .. } = self.rounds;
        self.parts = settle(output, &plans, definition.options.memory_bytes, &site.control)?;
        self.plans = plans;
        Ok(())
    }

    fn past(&self) -> Past<'_> {
        Past { plans: &self.plans, parts: &self.parts }
    }

    /// The pieces whose bad rows no later round has taken over.
    fn current(&self) -> impl Iterator<Item = (usize, &Summary)> {
        let retried: BTreeSet<_> = self.plans.iter().flat_map(|plan| &plan.retried).collect();
        self.parts.iter().enumerate().filter(move |(piece, _)| !retried.contains(piece))
    }

    fn report(&self, began: Instant) -> Report {
        let found = self.rounds.findings.borrow();
        let changed: u64 = self.parts.iter().filter_map(|part| part.exported).sum();
        let change = match self.rounds.target.layout {
            _ if changed == 0 => None,
            Layout::Csv { .. } => Some(
                "cells that a spreadsheet would compute, and that begin with `'` unless you set `keep_formulas`",
            ),
            Layout::JsonLines => Some("numbers that are infinite or NaN, which JSON has as null"),
            _ => Some("files whose name was taken, and has a suffix after `~`"),
        };
        let change = change.map(|what| format!("{what}: {changed}"));
        Report {
            rows: self.parts.iter().map(|part| part.rows).sum(),
            input_rows: self.plans.iter().filter(|it| it.retried.is_empty()).map(Plan::rows).sum(),
            bad_rows: self.current().map(|(_, part)| part.bad_rows).sum(),
            bad_folder: self.rounds.output.folder.join(BAD),
            files_left_out: found.left_out.len(),
            left_out: found.left_out.iter().take(LEFT_OUT_NAMES_MAX).cloned().collect(),
            notes: change.iter().chain(&found.notes).take(NOTES_MAX).cloned().collect(),
            pieces: self.parts.len(),
            pieces_written: self.rounds.pieces_written.get() as usize,
            memory_peak_bytes: found.memory_peak_bytes,
            seconds: began.elapsed().as_secs_f64(),
        }
    }
}

/// Computing such a piece again would double the rows that have passed their second try.
fn check_retried_pieces(output: &Output, plans: &[Plan]) -> Result<()> {
    let retried: BTreeSet<_> = plans.iter().flat_map(|plan| plan.retried.iter().copied()).collect();
    for plan in plans.iter().filter(|_| !retried.is_empty()) {
        if let Some(piece) = output.missing(plan)?.intersection(&retried).next() {
            return Err(output.changed(format!(
                "part {piece} was removed after its bad rows had been tried again"
            )));
        }
    }
    Ok(())
}
