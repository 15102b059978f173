//! Whether the stored state fits the stages of a definition, and what it lacks.

use std::mem::take;

use super::Store;
use crate::declared::columns::NewFields;
use crate::error::{Halt, Repair};
use crate::format::{Gap, History, Slot, Tick};
use crate::graph::Graph;
use crate::time::{Millis, NEVER};

impl Store {
    /// Returns what the state of each stage lacks. What a declared stage withholds, those after it lack too.
    pub(in crate::coordinator) fn gaps(&self, graph: &Graph) -> Vec<Gap> {
        let (mut gaps, mut in_input) = (Vec::new(), self.history.missed_until);
        for (number, stage) in graph.stages.iter().enumerate() {
            let own = self.history.gaps.get(stage.kind()).cloned().unwrap_or_default();
            let missed_until = own.missed_until.max(in_input);
            if let Some(declaration) = stage.declaration() {
                in_input = missed_until.map(|time| declaration.missed_after(time));
            }
            let slots = self.history.slots(graph, number).unwrap_or_default();
            gaps.push(Gap { missed_until, slots, ..own });
        }
        gaps
    }

    /// Refuses a definition that would lose or misread state.
    pub(super) fn check_stages(&self, graph: &Graph) -> Result<(), Halt> {
        for kind in &self.history.kinds {
            if graph.stage_of(kind).is_some_and(|it| self.history.slots(graph, it).is_some()) {
                continue;
            }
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
                None => format!(
                    "it has state of the kind {kind}, but no such stage any more, and later stages will lack what that has yet to send"
                ),
            };
            return Err(Halt::Stuck { reason, repair: Some(Repair::ForgetKind(kind.clone())) });
        }
        Ok(())
    }

    /// Notes the fields of each state, and warns of the fields that a deploy has added. A window can tell that
    /// it is partial only if it is created while the state of its key is read (PN-5).
    pub(super) fn meet_fields(&mut self, stream: &str, graph: &Graph) {
        let history = &mut self.history;
        for stage in graph.stages.iter().filter(|stage| stage.declaration().is_none()) {
            let (kind, fields) = (stage.kind().to_owned(), stage.fields());
            let has_state = history.checkpoint.tick.number > 0 && history.kinds.contains(&kind);
            let former = history.fields.insert(kind.clone(), fields.clone());
            let Some(former) = former.filter(|_| has_state) else { continue };
            let renamed = stage.declared_fields().map_or_default(|it| it.renamed);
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

    /// Notes the stages of a definition. A stage that a deploy has added begins at the checkpoint, and the
    /// results that could no longer be revised correctly become final (DQ-4). A stage that has lost an earlier
    /// stage lacks what that has held.
    pub(super) fn meet_stages(&mut self, graph: &Graph) {
        let history = &mut self.history;
        let Tick { watermark, ends_early, .. } = history.checkpoint.tick;
        // An early end has sent windows beyond the watermark, further with each stage.
        let mut sent_early = ends_early.then_some(watermark).or(history.ended_early_at);
        let watermark = Some(watermark).filter(|time| *time > NEVER);
        let stored: Vec<_> = (0..graph.stages.len()).map(|it| history.slots(graph, it)).collect();
        let (former, cut_off) = (take(&mut history.declared), take(&mut history.cut_off));
        let (mut follows_new_stage, mut new_fields) = (false, NewFields::default());
        for ((number, stage), slots) in graph.stages.iter().enumerate().zip(stored) {
            let (kind, lateness) = (stage.kind().to_owned(), graph.lateness_of(number));
            let gap = history.gaps.entry(kind.clone()).or_default();
            let passed_until = watermark.max(sent_early);
            if let Some(declaration) = stage.declaration() {
                sent_early = sent_early.map(|time| declaration.missed_after(time));
            }
            let is_new = !history.kinds.contains(&kind);
            let mut earlier = history.kinds.iter().take_while(|other| **other != kind);
            let has_moved_up =
                earlier.any(|it| former.contains_key(it) && graph.stage_of(it) > Some(number));
            if is_new {
                *gap = Gap::default();
            }
            if is_new || has_moved_up || cut_off.contains(&kind) {
                gap.missed_until = gap.missed_until.max(passed_until);
                follows_new_stage = true;
            }
            if let Some((declaration, mut present)) =
                stage.declaration().zip(graph.computed(number))
            {
                let former = former.get(&kind).filter(|_| !is_new);
                let mut is_final =
                    follows_new_stage || former.is_some_and(|it| it.is_rerouted_in(&present));
                let spoilt_until = new_fields.spoilt_until(graph.scores.get(&number));
                gap.missed_until = gap.missed_until.max(spoilt_until);
                if let Some(columns) = graph.columns.get(&number) {
                    let now = passed_until.filter(|_| !is_new);
                    gap.slots = slots.filter(|_| now.is_some()).unwrap_or_default();
                    let edits = columns.arrange(&mut gap.slots, now, lateness, &new_fields);
                    is_final |= edits.change_retractions(&present);
                    present.declaration = columns.declaration(&declaration.text, &gap.slots);
                    new_fields = NewFields::of(&gap.slots, &edits);
                }
                let next = graph.stages.get(number + 1).map(|it| it.kind());
                new_fields.pass(declaration, &present, next);
                match former {
                    Some(_) if is_final => {
                        gap.final_until = watermark.max(sent_early.map(|time| time + 1));
                    }
                    Some(former) if former.lateness < lateness => {
                        let dropped_until = watermark.map(|time| time - former.lateness);
                        gap.final_until = gap.final_until.max(dropped_until);
                    }
                    _ => {}
                }
                history.declared.insert(kind, present);
                continue;
            }
            new_fields.have_passed_code = true;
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

impl History {
    /// Drops the state of a kind.
    pub(super) fn forget_kind(&mut self, kind: &str) {
        if self.declared.contains_key(kind) {
            self.cut_off.extend(self.kinds.iter().skip_while(|it| *it != kind).skip(1).cloned());
        }
        self.kinds.retain(|other| other != kind);
        self.kinds_since.insert(kind.to_owned(), self.checkpoint.parts.end);
    }

    /// Returns the slots of a stage, unless it has no named columns or its state does not fit them.
    fn slots(&self, graph: &Graph, stage: usize) -> Option<Vec<Slot>> {
        let (columns, kind) = (graph.columns.get(&stage)?, graph.stages[stage].kind());
        if !self.kinds.iter().any(|other| other == kind) {
            return Some(columns.slots());
        }
        let noted = self.gaps.get(kind).map_or(&[][..], |gap| &gap.slots);
        columns.stored(&self.declared.get(kind)?.declaration, noted)
    }
}
