//! Random faults, then quiet: the invariants hold all the time, and in the end all views agree.

use std::time::Duration;

use mobula_decisions::gossip::Config;
use mobula_decisions::machine::Time;
use simulated_world::{Chaos, World};

use crate::invariants::{Always, views_agree};
use crate::support::{first_seed, seconds, with_seed};

#[test]
fn all_views_agree_once_random_faults_stop() {
    agree("all_views_agree_once_random_faults_stop", 30, &Config::default());
}

#[test]
fn all_sections_agree_once_random_faults_stop() {
    let config = Config { section_members_max: 16, ..Config::default() };
    agree("all_sections_agree_once_random_faults_stop", 60, &config);
}

fn agree(name: &str, nodes: u32, config: &Config) {
    let mut worst = Duration::ZERO;
    for seed in first_seed()..first_seed() + 20 {
        with_seed(name, seed, |seed| {
            let mut world = World::new(seed, nodes, config.clone());
            world.start_all();
            assert!(world.run_until(seconds(20), views_agree), "{nodes} nodes did not settle");
            let mut chaos = Chaos::new(seed, nodes);
            let mut always = Always::default();
            while world.now() < Time(120_000_000) {
                chaos.strike(&mut world);
                let seen = world.take_seen();
                always.look(&world, &seen).unwrap_or_else(|broken| panic!("{broken}"));
            }
            chaos.repair(&mut world);
            let quiet = world.now();
            assert!(world.run_until(seconds(60), views_agree), "views differ after 60 s of quiet");
            let seen = world.take_seen();
            always.look(&world, &seen).unwrap_or_else(|broken| panic!("{broken}"));
            worst = worst.max(world.now().since(quiet));
        });
    }
    println!("{nodes} nodes, 20 seeds: agreed after {worst:?} of quiet at worst");
}
