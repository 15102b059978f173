//! G-6: a copy of a record is never replaced by an older one.
//!
//! Source: R. van Renesse and others, "Efficient Reconciliation and Flow Control for Anti-Entropy
//! Protocols", 2008: versions of a key only grow, and a delta has what is newer.

use simulated_world::World;

use super::Held;

/// An observer and its life, and whose record of which life.
type Copy = (u32, u64, u32, u64);

/// The version of each copy at the last look, in the order of the copies.
#[derive(Debug, Default)]
pub struct Versions(Vec<(Copy, u64)>);

impl Versions {
    pub fn look(&mut self, world: &World, copies: &[Held<'_>]) -> Result<(), String> {
        // With several sections, a record is dropped when its node changes sections, and can come back.
        if world.running().filter_map(|node| world.gossip(node)).any(|gossip| gossip.is_large()) {
            self.0.clear();
            return Ok(());
        }
        let mut old = std::mem::take(&mut self.0).into_iter().peekable();
        for (node, row) in copies {
            let copy = (*node, world.boot(*node), row.key, row.boot);
            while old.next_if(|(other, _)| *other < copy).is_some() {}
            let before = old.next_if(|(other, _)| *other == copy).map_or(0, |(_, seq)| seq);
            if row.seq < before {
                let (key, boot, seq) = (row.key, row.boot, row.seq);
                return Err(format!("{node} had {key}@{boot} in {before}, now in {seq}"));
            }
            self.0.push((copy, row.seq));
        }
        Ok(())
    }
}
