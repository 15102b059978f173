//! G-5, GY-1: partitions of any length heal within 10 s, and the larger side loses no node.
//!
//! `MOBULA_SIM_PARTITIONS` sets the number of partitions of five nodes.

use std::time::Duration;

use mobula_decisions::machine::Rng;

use crate::support::{all_agree, first_seed, seconds, settled, with_seed};

#[test]
fn partitions_of_five_nodes_heal() {
    let count = std::env::var("MOBULA_SIM_PARTITIONS").map_or(60, |count| count.parse().unwrap());
    all_heal("partitions_of_five_nodes_heal", 5, count);
}

#[test]
fn partitions_of_nine_nodes_heal() {
    all_heal("partitions_of_nine_nodes_heal", 9, 30);
}

/// All three may make their verdicts while they are alone, so that the sides seem equal.
#[test]
fn a_partition_heals_although_the_larger_side_was_briefly_split_too() {
    for seed in first_seed()..first_seed() + 100 {
        with_seed("a_partition_heals_although", seed, |seed| {
            let (mut world, mut rng) = (settled(seed, 3), Rng::new(seed));
            let [lone, one, other] = [0, 1, 2].map(|it| (it + seed as u32) % 3);
            world.cut(lone, one);
            world.cut(lone, other);
            world.run_for(seconds(4).mul_f64(rng.unit()));
            world.cut(one, other);
            world.run_for(seconds(5));
            world.heal(one, other);
            world.run_for(seconds(20));
            world.heal(lone, one);
            world.heal(lone, other);
            assert!(world.run_until(seconds(20), all_agree), "views differ after 20 s");
        });
    }
}

fn all_heal(name: &str, nodes: u32, count: u64) {
    let mut worst = Duration::ZERO;
    for seed in first_seed()..first_seed() + count {
        with_seed(name, seed, |seed| worst = worst.max(time_to_heal(seed, nodes)));
    }
    println!("{count} partitions of {nodes} nodes: healed after {worst:?} at worst");
}

/// Cuts off just under half of the nodes for 3 to 35 s, so that no, some or all verdicts are made.
fn time_to_heal(seed: u64, nodes: u32) -> Duration {
    let (mut world, mut rng) = (settled(seed, nodes), Rng::new(seed));
    world.run_for(seconds(rng.below(12)));
    let mut larger: Vec<u32> = (0..nodes).collect();
    let smaller: Vec<u32> = (0..nodes / 2).map(|_| take_any(&mut larger, &mut rng)).collect();
    let mut links: Vec<_> = larger.iter().flat_map(|a| smaller.iter().map(|b| (*a, *b))).collect();
    links.iter().for_each(|&(a, b)| world.cut(a, b));
    world.run_for(seconds(3) + seconds(32).mul_f64(rng.unit()));

    // The links return at once, or one by one within 6 s.
    let pause_max = seconds(6 * rng.below(2)) / links.len() as u32;
    while !links.is_empty() {
        world.run_for(pause_max.mul_f64(rng.unit()));
        let (a, b) = take_any(&mut links, &mut rng);
        world.heal(a, b);
    }
    let healed = world.now();
    assert!(world.run_until(seconds(10), all_agree), "views differ after 10 s");
    let took = world.now().since(healed);
    world.run_for(seconds(2));
    assert!(larger.iter().all(|node| world.boot(*node) == 1), "one of {larger:?} was fenced");
    took
}

fn take_any<T>(from: &mut Vec<T>, rng: &mut Rng) -> T {
    from.swap_remove(rng.below(from.len() as u64) as usize)
}
