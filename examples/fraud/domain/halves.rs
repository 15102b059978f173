//! An event has two halves, because its two traders may belong to different partitions.
//!
//! The half of the trader who rates has the number `2 × index`, and that of the trader who is rated
//! `2 × index + 1`. A partition applies its halves in this order.

use serde::{Deserialize, Serialize};

use super::event::Event;
use super::features::{Giver, Receiver, giver_features, receiver_features};
use super::history::{History, apply_given, apply_received};

/// One half of an event as the model sees it.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Vector {
    pub half: u64,
    pub side: Side,
    pub label: bool,
}

/// The features of one half.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Side {
    Giver(Giver),
    Receiver(Receiver),
}

/// Returns the trader of a half.
pub fn trader(event: &Event, half: u64) -> u64 {
    if half.is_multiple_of(2) { event.source } else { event.target }
}

/// Returns the partition that keeps a trader.
pub fn owner(trader: u64, partitions: usize) -> usize {
    // A multiplicative hash: ids are dense in some inputs and sparse in others.
    let hash = trader.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
    hash as usize % partitions
}

/// Adds a half of `event` to the history of its trader, and returns the features from before.
pub fn apply_half(history: &mut History, half: u64, event: &Event) -> Vector {
    let side = if half.is_multiple_of(2) {
        let features = giver_features(history, event.time_s);
        apply_given(history, event);
        Side::Giver(features)
    } else {
        let features = receiver_features(history, event.time_s);
        apply_received(history, event);
        Side::Receiver(features)
    };
    Vector { half, side, label: event.is_fraud() }
}
