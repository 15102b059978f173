//! G-6: nobody has a newer version of a record than its writer.
//!
//! Source: R. van Renesse and others, "Efficient Reconciliation and Flow Control for Anti-Entropy
//! Protocols", 2008: each key has one writer, which alone makes versions.

use super::Held;

pub fn look(copies: &[Held<'_>]) -> Result<(), String> {
    let written = super::written(copies);
    for (node, row) in copies {
        if written.get(&row.key).is_some_and(|own| (row.boot, row.seq) > *own) {
            return Err(format!("{node} has {}@{} in version {}", row.key, row.boot, row.seq));
        }
    }
    Ok(())
}
