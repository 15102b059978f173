//! Whether the stored state fits the stages of a definition, and what it lacks.

use super::Store;
use crate::error::{Halt, Repair};
use crate::format::{Computed, Gap, Tick};
use crate::graph::Graph;
use crate::time::{Millis, NEVER};

impl Store {
    /// Returns what the state of each stage lacks. What a declared stage withholds, those after it lack too.
    pub(in crate::coordinator) fn gaps(&self, graph: &Graph) -> Vec<Gap> {
        let (mut gaps, mut in_input) = (Vec::new(), self.history.missed_until);
        for stage in &graph.stages {
            let own = self.history.gaps.get(stage.kind()).copied().unwrap_or_default();
            let missed_until = own.missed_until.max(in_input);
            if let Some(declaration) = stage.declaration() {
                in_input = missed_until.map(|time| declaration.missed_after(time));
            }
            gaps.push(Gap { missed_until, ..own });
        }
        gaps
    }

    /// Refuses a definition that would lose or misread state.
    pub(super) fn check_stages(&self, graph: &Graph) -> Result<(), Halt> {
        for kind in &self.history.kinds {
            let former = self.history.declared.get(kind).map(|it| &*it.declaration);
            let stage = graph.stage_of(kind).map(|stage| graph.stages[stage].declaration());
            let reason = match stage.map(|declaration| declaration.map(|it| &*it.text)) {
                Some(present) if present == former => continue,
                Some(present) => {
                    let [former, present] = [former, present].map(|it| it.unwrap_or("handlers"));
                    format!(
                        "its state of the kind {kind} is from {former}, but that stage now has {present}"
                    )
                }
                None => format!("it has state of the kind {kind}, but no such stage any more"),
            };
            return Err(Halt::Stuck { reason, repair: Some(Repair::ForgetKind(kind.clone())) });
        }
        Ok(())
    }

    /// Notes the fields of each state, and warns of those that a deploy has added. A window can tell that it is
    /// partial only if it is created while the state of its key is read (PN-5).
    pub(super) fn meet_fields(&mut self, stream: &str, graph: &Graph) {
        let history = &mut self.history;
        for stage in graph.stages.iter().filter(|stage| stage.declaration().is_none()) {
            let (kind, fields) = (stage.kind().to_owned(), stage.fields());
            let has_state = history.checkpoint.tick.number > 0 && history.kinds.contains(&kind);
            let former = history.fields.insert(kind.clone(), fields.clone());
            let Some(former) = former.filter(|_| has_state) else { continue };
            let renamed = stage.declared_fields().map(|it| it.renamed).unwrap_or_default();
            let is_new =
                |name: &&String| !former.contains(name) && !renamed.values().any(|it| it == *name);
            for field in fields.iter().filter(is_new) {
                let warning = format!(
                    "a deploy has added the field `{field}` to {kind}, so its totals and its first windows may lack the earlier events: if that matters, rewind the stream with `--quiet`"
                );
                self.warnings.add(stream, warning);
            }
        }
    }

    /// Notes the stages of a definition. One that a deploy has added begins at the checkpoint, and the results
    /// that could no longer be revised correctly become final (DQ-4).
    pub(super) fn meet_stages(&mut self, graph: &Graph) {
        let history = &mut self.history;
        let Tick { watermark, ends_early, .. } = history.checkpoint.tick;
        // An early end has sent windows beyond the watermark, further with each stage.
        let mut sent_early = ends_early.then_some(watermark).or(history.ended_early_at);
        let watermark = Some(watermark).filter(|time| *time > NEVER);
        let (former, mut follows_new_stage) = (std::mem::take(&mut history.declared), false);
        for (number, stage) in graph.stages.iter().enumerate() {
            let (kind, lateness) = (stage.kind().to_owned(), graph.lateness_of(number));
            let (gap, route) = (history.gaps.entry(kind.clone()).or_default(), graph.route(number));
            let passed_until = watermark.max(sent_early);
            if let Some(declaration) = stage.declaration() {
                sent_early = sent_early.map(|time| declaration.missed_after(time));
            }
            if !history.kinds.contains(&kind) {
                *gap = Gap { missed_until: passed_until, final_until: None };
                follows_new_stage = true;
            } else if let Some(former) = former.get(&kind) {
                if follows_new_stage || former.route != route {
                    gap.final_until = watermark.max(sent_early.map(|time| time + 1));
                } else if former.lateness < lateness {
                    let dropped_until = watermark.map(|time| time - former.lateness);
                    gap.final_until = gap.final_until.max(dropped_until);
                }
            }
            if let Some(declaration) = stage.declaration() {
                let declaration = declaration.text.clone();
                history.declared.insert(kind, Computed { declaration, lateness, route });
                continue;
            }
            let present = [lateness, stage.keep().unwrap_or(Millis::MAX)];
            let former = history.retentions.insert(kind, present).unwrap_or(present);
            for (former, _) in former.into_iter().zip(present).filter(|(old, new)| old < new) {
                gap.final_until =
                    gap.final_until.max(watermark.map(|it| it.saturating_sub(former)));
            }
        }
        history.kinds = graph.kinds();
    }
}
