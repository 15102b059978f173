//! Small messages that overtake large ones, from the queue to the reader of a direct connection.

use std::task::{Context, Poll, Waker};

use bytes::BytesMut;
use mobula_actors::id::ActorId;
use proptest::prelude::*;

use super::*;
use crate::lane::{Incoming, Reader};
use crate::limits::PACED_FRAMES;
use crate::queue::Queue;

const LARGE: usize = 200_000;

fn to(number: u64) -> Order {
    Order::PerActor(ActorId { origin: 1, number })
}

/// A queue with the bytes that have been taken from it.
struct Wire(Queue, Vec<u8>);

impl Wire {
    fn new() -> Self {
        Self(Queue::new(Lane::Bulk, usize::MAX, usize::MAX), Vec::new())
    }

    fn push(&self, order: Order, number: u64, bytes: usize) {
        self.0.push(order, message(number, bytes)).unwrap();
    }

    fn write_one(&mut self) -> bool {
        let mut frames = BytesMut::new();
        let Some(payload) = self.0.take_frames(&mut frames, Waker::noop(), || true) else {
            return false;
        };
        self.1.extend([&frames[..], &payload].concat());
        true
    }

    fn arrived(&self) -> Vec<Message> {
        let (mut reader, mut rest) =
            (Reader::direct(Lane::Bulk, LARGE, Arc::default()), &self.1[..]);
        let mut arrived = Vec::new();
        while let Poll::Ready(Ok(1..)) =
            reader.poll_fill(&mut rest, &mut Context::from_waker(Waker::noop()))
        {
            while let Some(Incoming::Message(message)) = reader.next().unwrap() {
                arrived.push(message);
            }
        }
        arrived
    }

    fn numbers(&self) -> Vec<u64> {
        self.arrived().iter().map(|message| message.target).collect()
    }
}

// OT-1
#[test]
fn a_call_overtakes_a_begun_message_for_another_actor() {
    let mut wire = Wire::new();
    wire.push(to(1), 0, LARGE);
    wire.write_one();
    for (number, order) in (1..).zip([to(1), Order::Patient, to(2), Order::Strict, to(2)]) {
        wire.push(order, number, 10);
    }
    while wire.write_one() {}
    assert_eq!(wire.numbers(), [3, 0, 1, 2, 4, 5]);
}

// OT-1
#[test]
fn a_large_message_arrives_however_many_small_ones_follow() {
    let mut wire = Wire::new();
    wire.push(to(1), 0, LARGE);
    for round in 0..20 {
        (1..=30).for_each(|number| wire.push(to(2), 30 * round + number, 4_000));
        wire.write_one();
    }
    assert!(wire.numbers().contains(&0));
}

#[test]
fn only_a_message_of_several_frames_that_was_overtaken_is_paced() {
    let mut wire = Wire::new();
    for (bytes, order, is_paced) in
        [(5_000, to(2), false), (LARGE, to(1), false), (LARGE, to(2), true)]
    {
        wire.push(to(1), 0, bytes);
        wire.push(order, 1, 10);
        assert_eq!(wire.0.is_overtaken(), is_paced);
        while wire.write_one() {}
    }
    for _ in 0..PACED_FRAMES {
        wire.push(to(1), 0, LARGE);
        wire.write_one();
    }
    assert!(!wire.0.is_overtaken());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    // OT-1, N-4, N-5
    #[test]
    fn each_message_arrives_or_returns_and_overtakes_only_what_it_may(
        steps in prop::collection::vec((0..5_u64, prop::sample::select(vec![9, 9, 5_000, LARGE]), 0..3), 1..24),
    ) {
        let order = |number: u64| match steps[number as usize].0 {
            0 => Order::Strict,
            1 => Order::Patient,
            actor => to(actor),
        };
        let mut wire = Wire::new();
        for (number, &(_, bytes, writes)) in (0..).zip(&steps) {
            wire.push(order(number), number, bytes);
            (0..writes).for_each(|_| _ = wire.write_one());
        }
        let begun = usize::from(wire.0.is_in_message());
        let all = [wire.arrived(), wire.0.drain()].concat();
        prop_assert_eq!(all.len() + begun, steps.len());
        for (place, first) in all.iter().enumerate() {
            prop_assert!(*first == message(first.target, steps[first.target as usize].1));
            for overtaken in all[place + 1..].iter().filter(|later| later.target <= first.target) {
                prop_assert!(order(first.target).may_overtake(order(overtaken.target)));
            }
        }
    }
}
