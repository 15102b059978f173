//! Which sources a stream has read, and where each continues.
//!
//! Positions, rounds and the keys of effects name a source by its *slot*.
//!
//! - **SY-1** A source keeps its slot wherever it stands in the definition.
//! - **SY-2** A slot is never used again. A source that is reset gets a new slot, so its old positions no
//!   longer count, and its effects have new keys.

use std::collections::{BTreeMap, HashMap};

use mobula_connectors::Position;

use super::Store;
use crate::batch::PartitionId;
use crate::error::{Halt, Repair};
use crate::format::{History, Parked, Section};
use crate::graph::Graph;
use crate::time::age;

const MOVED: &str = "is now in another cluster, and is read on from its former offsets: unless the copy has kept them, records are missed or repeated, so move the source to a time with `mobula streams reset`";

/// The positions of the partitions of each source, by its name.
pub(in crate::coordinator) type Starts = BTreeMap<String, Vec<(u32, Position)>>;

impl Store {
    /// Returns the slot of each source of a definition (SY-1).
    pub(in crate::coordinator) fn slots(&self, graph: &Graph) -> Vec<u16> {
        let (names, mut slots) = (&self.history.sources, Vec::new());
        let mut unused = names.len() as u16..;
        for name in graph.source_names() {
            let mut known = (0..).zip(names).filter(|(slot, _)| !slots.contains(slot));
            let slot = known.find(|(_, other)| **other == name).map(|(slot, _)| slot);
            slots.extend(slot.or_else(|| unused.next()));
        }
        slots
    }

    /// Refuses a definition that lacks a source which was read, unless an operator has accepted that.
    pub(in crate::coordinator) fn check_sources(&self, graph: &Graph) -> Result<(), Halt> {
        let (slots, parked) = (self.slots(graph), &self.history.parked);
        let is_missing = |(slot, name): &(u16, &String)| {
            !name.is_empty()
                && !slots.contains(slot)
                && !parked.get(slot).is_some_and(|it| it.is_absent)
        };
        match (0..).zip(read_sources(&self.history)).find(is_missing) {
            Some((slot, name)) => Err(Halt::Stuck {
                reason: format!("it has read {name}, which is no longer among its sources"),
                repair: Some(Repair::ParkSource(slot)),
            }),
            None => Ok(()),
        }
    }

    /// Notes which side of each join the sources feed, and refuses a definition in which a source has changed
    /// sides.
    pub(super) fn meet_sides(&mut self, graph: &Graph) -> Result<(), Halt> {
        let History { sides, kinds, last_round, .. } = &mut self.history;
        sides.retain(|kind, _| *last_round > 0 && kinds.contains(kind));
        if let Some((kind, source)) = graph.moved_sources(sides).pop() {
            let reason = format!(
                "its state of the kind {kind} has the events of {source} on a side that this source no longer feeds"
            );
            return Err(Halt::Stuck { reason, repair: Some(Repair::ForgetKind(kind)) });
        }
        for (kind, present) in graph.sides() {
            let known = sides.entry(kind).or_default();
            known.iter_mut().zip(present).for_each(|(known, present)| known.extend(present));
        }
        Ok(())
    }

    /// Returns the positions after which partitions are read that no checkpoint has.
    pub(in crate::coordinator) fn starts(&self, graph: &Graph) -> HashMap<PartitionId, Position> {
        let mut starts = HashMap::new();
        for (source, name) in self.slots(graph).into_iter().zip(graph.source_names()) {
            let first = self.history.starts.get(&name).into_iter().flatten();
            let first = first.map(|(number, position)| (*number as u16, position.clone()));
            let parked = self.history.parked.get(&source).into_iter();
            for (number, position) in first.chain(parked.flat_map(|it| it.positions.clone())) {
                starts.insert(PartitionId { source, number }, position);
            }
        }
        starts
    }

    /// Returns the positions up to which the checkpoint covers the partitions.
    pub(in crate::coordinator) async fn positions(
        &self,
        graph: &Graph,
    ) -> Result<HashMap<PartitionId, Position>, Halt> {
        let mut positions = self.starts(graph);
        for section in self.latest_sections().await? {
            if let Section::Partition(id, progress) = section {
                positions.extend(progress.position.map(|position| (id, position)));
            }
        }
        Ok(positions)
    }

    /// Notes before a rewind how far the partitions have been read, unless they had come further before.
    pub(in crate::coordinator) async fn note_unread(&mut self, graph: &Graph) -> Result<(), Halt> {
        let mut unread = BTreeMap::from_iter(self.history.unread_from.iter().flatten().copied());
        let inputs: HashMap<_, _> = self.slots(graph).into_iter().zip(&graph.sources).collect();
        for (id, position) in self.positions(graph).await? {
            let offset = inputs.get(&id.source).and_then(|it| it.input.offset_after(&position));
            let first = unread.entry(id).or_default();
            *first = offset.unwrap_or(u64::MAX).max(*first);
        }
        self.history.unread_from = Some(unread.into_iter().collect());
        Ok(())
    }

    /// Gives the sources of a definition their slots, and asks each what only its server knows.
    pub(super) async fn meet_sources(&mut self, stream: &str, graph: &Graph) -> Result<(), Halt> {
        let (slots, history) = (self.slots(graph), &mut self.history);
        // A source that has had no records leaves without an operator.
        for (slot, name) in (0..).zip(&mut history.sources).skip(history.sources_read) {
            if !slots.contains(&slot) {
                name.clear();
            }
        }
        for (slot, name) in slots.iter().zip(graph.source_names()) {
            history.sources.extend((usize::from(*slot) == history.sources.len()).then_some(name));
            history.parked.entry(*slot).and_modify(|parked| parked.is_absent = false);
        }
        for (slot, input) in slots.into_iter().zip(graph.sources.iter().map(|it| &it.input)) {
            let (name, is_read) = (input.name(), usize::from(slot) < history.sources_read);
            let halt = |fault| Halt::of(&name, &fault);
            let has_position = is_read || history.starts.contains_key(&name);
            let earlier = history.identity(&name).filter(|_| has_position);
            let identity = input.identify(earlier.as_deref()).await.map_err(halt)?;
            if earlier.zip(identity.as_ref()).is_some_and(|(old, new)| input.has_moved(&old, new)) {
                self.warnings.add(stream, format!("{name} {MOVED}"));
            }
            history.note_identities(identity.map(|identity| (name.clone(), identity)));
            let outage = history.checkpoint.taken_at.filter(|_| is_read).map(age);
            if input.outage_max().is_some_and(|longest| outage > Some(longest)) {
                let remedy = "rewind the stream if rows were deleted meanwhile, or state the topic's `delete.retention.ms` as an option";
                let warning = format!(
                    "the checkpoint is older than tombstones stay in {name}, so deleted rows may remain: {remedy}"
                );
                self.warnings.add(stream, warning);
            }
            // The first answer stays.
            if !is_read && !history.starts.contains_key(&name) {
                let positions = input.first_positions(stream).await.map_err(halt)?;
                history.starts.extend((!positions.is_empty()).then_some((name, positions)));
            }
        }
        Ok(())
    }

    /// Lets the stream go on without a source, and keeps its positions.
    pub(super) async fn park_source(&mut self, slot: u16) -> Result<(), Halt> {
        let saved = self.leave_slot(slot).await?;
        let empty = Parked { positions: Vec::new(), is_absent: true };
        let parked = self.history.parked.entry(slot).or_insert(empty);
        let positions = BTreeMap::from_iter(parked.positions.drain(..).chain(saved));
        *parked = Parked { positions: positions.into_iter().collect(), is_absent: true };
        Ok(())
    }

    /// Lets a source continue after other positions, or without any from its start (SY-2). The state stays.
    pub(in crate::coordinator) async fn reset_source(
        &mut self,
        name: &str,
        positions: Vec<(u32, Position)>,
    ) -> Result<(), Halt> {
        for slot in 0..self.history.sources.len() {
            if self.history.sources[slot] == name {
                self.leave_slot(slot as u16).await?;
                self.history.sources[slot].clear();
                self.history.parked.remove(&(slot as u16));
            }
        }
        self.history.identities.remove(name);
        self.history.starts.insert(name.to_owned(), positions);
        self.save().await
    }

    /// Removes a slot from the recorded rounds, counts its records in those rounds and the records that wait in
    /// the checkpoint as left out, and returns its positions there.
    async fn leave_slot(&mut self, slot: u16) -> Result<Vec<(u16, Position)>, Halt> {
        let (mut positions, mut waiting) = (Vec::new(), 0);
        for section in self.latest_sections().await? {
            match section {
                Section::Partition(id, progress) if id.source == slot => {
                    positions.extend(progress.position.map(|position| (id.number, position)));
                }
                Section::Held(id, records) if id.source == slot => waiting += records.len(),
                Section::HeldLate(id, records) if id.source == slot => waiting += records.len(),
                _ => {}
            }
        }
        for round in &mut self.history.rounds {
            let chunks = round.chunks.extract_if(.., |chunk| chunk.partition.source == slot);
            waiting += chunks.map(|chunk| chunk.records as usize).sum::<usize>();
        }
        self.history.checkpoint.totals.left_out += waiting as u64;
        Ok(positions)
    }

    /// Returns what the latest checkpoint has of the partitions.
    async fn latest_sections(&self) -> Result<Vec<Section>, Halt> {
        let mut all = Vec::new();
        for part in self.history.checkpoint.parts.clone() {
            all.extend(
                self.sections(part).await?.into_iter().filter(|it| it.partition().is_some()),
            );
        }
        Ok(all)
    }
}

/// Returns the names in the slots up to the last slot that has had records.
fn read_sources(history: &History) -> &[String] {
    history.sources.get(..history.sources_read).unwrap_or(&history.sources)
}
