//! Councils that take over trees, on nodes that crash, hang, and are cut off from each other.

use std::collections::{BTreeMap, VecDeque};

use mobula_decisions::council::{Council, Input, Message, Output};
use mobula_decisions::machine::{Machine, Time};
use simulated_world::Reign;

use crate::support::{first_seed, seconds, with_seed};

const SEEDS: u64 = 200;

/// CO-1, CO-2, CO-3, CO-4.
#[test]
fn a_term_has_one_root_nothing_held_is_lost_and_in_the_end_there_is_one() {
    let (mut successions, mut lost) = (0, 0);
    for seed in first_seed()..first_seed() + SEEDS {
        with_seed("a_term_has_one_root", seed, |seed| {
            let nodes = 5 + (seed % 4) as u32;
            let reigned = Reign { nodes, faulty: seconds(120), every: seconds(10) }.run(seed);
            assert_eq!(reigned.broken, None, "{reigned:?}");
            assert!(reigned.held > 0, "{reigned:?}");
            successions += reigned.successions;
            lost += u64::from(reigned.is_lost);
        });
    }
    assert!(2 * successions > SEEDS && 3 * lost < SEEDS, "{successions} successions, {lost} lost");
}

/// C-2 of machine.
#[test]
fn the_same_seed_has_the_same_roots() {
    let reign = Reign { nodes: 5, faulty: seconds(120), every: seconds(4) };
    assert_eq!(reign.run(1), reign.run(1));
    assert_eq!(Reign { every: seconds(1_000), ..reign }.run(1).successions, 0);
}

type Members = BTreeMap<u32, Council<u32>>;

fn step(members: &mut Members, node: u32, input: Input<u32>) -> Vec<Output<u32>> {
    let mut out = Vec::new();
    members.get_mut(&node).unwrap().handle(Time(0), input, &mut out);
    out
}

/// A council of five whose root is 1, all of whom hold a first write.
fn settled() -> Members {
    let mut members: Members = (2..=5).map(|node| (node, Council::join(node, 1))).collect();
    members.insert(1, Council::found(1, 1));
    let mut under_way = VecDeque::new();
    for input in [Input::Eligible(vec![1, 2, 3, 4, 5]), Input::Write("a".into(), "b".into())] {
        under_way.extend(step(&mut members, 1, input).into_iter().map(|output| (1, output)));
        while let Some((from, output)) = under_way.pop_front() {
            let Output::Send(to, message) = output else { continue };
            let answers = step(&mut members, to, Input::Said(from, message));
            under_way.extend(answers.into_iter().map(|output| (to, output)));
        }
    }
    assert!(members.values().all(|member| member.fact("a").unwrap() == "b"));
    members
}

fn said_to(to: u32, out: Vec<Output<u32>>) -> Message<u32> {
    let to_it = out.into_iter().find_map(|output| match output {
        Output::Send(other, message) if other == to => Some(message),
        _ => None,
    });
    to_it.unwrap()
}

/// CO-1, CO-3.
#[test]
fn a_member_votes_once_a_term_and_holds_nothing_more_of_the_root_that_it_replaces() {
    let mut members = settled();
    for gone in [1, 2] {
        step(&mut members, 3, Input::Gone(gone));
    }
    // Each takes itself for the lowest that lives.
    let first = said_to(5, step(&mut members, 2, Input::Gone(1)));
    step(&mut members, 4, Input::Gone(3));
    step(&mut members, 4, Input::Gone(2));
    let second = said_to(5, step(&mut members, 4, Input::Gone(1)));
    // Nobody votes who has not heard that the root is dead, and nothing is promised.
    let answer = said_to(2, step(&mut members, 5, Input::Said(2, first.clone())));
    assert!(matches!(answer, Message::Refused { promised: 1, .. }), "{answer:?}");
    step(&mut members, 5, Input::Gone(1));
    let answer = said_to(2, step(&mut members, 5, Input::Said(2, first)));
    assert!(matches!(answer, Message::Granted { term: 2, newer: None }), "{answer:?}");
    let answer = said_to(4, step(&mut members, 5, Input::Said(4, second)));
    assert!(matches!(answer, Message::Refused { promised: 2, .. }), "{answer:?}");
    let late = said_to(5, step(&mut members, 1, Input::Write("a".into(), "c".into())));
    let answer = said_to(1, step(&mut members, 5, Input::Said(1, late)));
    assert!(matches!(answer, Message::Refused { promised: 2, .. }), "{answer:?}");
    assert_eq!(members[&5].fact("a").unwrap(), "b");
}
