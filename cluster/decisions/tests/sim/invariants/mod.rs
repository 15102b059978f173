//! What holds at all times, whatever happens to the nodes: one file per invariant, with its source.

// The example `simulate` looks at the same invariants from another crate.
#![allow(unreachable_pub)]

mod final_verdicts;
mod own_versions;
mod rising_versions;
mod table_size;
mod views_agree;

use std::collections::BTreeMap;

use mobula_decisions::gossip::Row;
use simulated_world::{Seen, World};

pub use views_agree::views_agree;

/// The life and the version of the record that each node has of itself.
type Written = BTreeMap<u32, (u64, u64)>;

/// A node with a copy of a record, and the copy.
type Held<'a> = (u32, Row<'a, u32>);

/// The copies of all running nodes, by node and then by writer.
fn copies(world: &World) -> Vec<Held<'_>> {
    let rows = |node| world.gossip(node).into_iter().flat_map(|gossip| gossip.rows(world.now()));
    world.running().flat_map(|node| rows(node).map(move |row| (node, row))).collect()
}

fn written(copies: &[Held<'_>]) -> Written {
    let own = copies.iter().filter(|(node, row)| row.key == *node);
    own.map(|(node, row)| (*node, (row.boot, row.seq))).collect()
}

/// All that has to hold while faults go on.
#[derive(Debug, Default)]
pub struct Always {
    verdicts: final_verdicts::Verdicts,
    versions: rising_versions::Versions,
}

impl Always {
    /// Takes the events since the last look, and looks at the nodes.
    ///
    /// # Errors
    /// What does not hold, in words.
    pub fn look(&mut self, world: &World, seen: &[Seen]) -> Result<(), String> {
        seen.iter().try_for_each(|seen| self.verdicts.see(seen))?;
        let copies = copies(world);
        self.versions.look(world, &copies)?;
        own_versions::look(&copies)?;
        table_size::look(world)
    }
}
