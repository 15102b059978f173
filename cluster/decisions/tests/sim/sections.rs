//! GS-1 to GS-3: a cluster of several sections.

use std::time::Duration;

use mobula_decisions::gossip::{Config, Event, FULL_MESH_LABEL, Record};
use simulated_world::World;

use crate::support::{
    all_agree, death_known, declared_dead, first_seed, seconds, settled, with_seed,
};

const NODES: u32 = 60;

/// Sections of at most 16 nodes.
fn sectioned(seed: u64) -> World {
    let config = Config { section_members_max: 16, ..Config::default() };
    let mut world = World::new(seed, NODES, config);
    world.start_all();
    assert!(world.run_until(seconds(20), all_agree), "{NODES} nodes in sections did not settle");
    world
}

// GS-2, GS-3
#[test]
fn a_crash_is_known_in_every_section_and_suspicions_stay_in_their_own() {
    let name = "a_crash_is_known_in_every_section_and_suspicions_stay_in_their_own";
    for seed in first_seed()..first_seed() + 5 {
        with_seed(name, seed, |seed| {
            let mut world = sectioned(seed);
            let (crashed, silent) = (7, 23);
            let neighbours = |world: &World, of: u32| -> Vec<u32> {
                let view = |node| world.gossip(node)?.member(of).filter(|m| m.neighbour);
                (0..NODES).filter(|&node| view(node).is_some()).collect()
            };
            let near = neighbours(&world, silent);
            assert!(near.len() < NODES as usize / 2, "{near:?}");
            world.crash(crashed);
            world.isolate(silent);
            world.run_for(seconds(20));
            let survivors = world.seen().iter().filter(|seen| seen.node != silent);
            let dead = Event::Dead { key: crashed, boot: 1 };
            let told = survivors.clone().filter(|seen| seen.event == dead).count();
            assert_eq!(told, NODES as usize - 2, "every survivor learns it once");
            let of_silent = survivors
                .filter(|seen| matches!(seen.event, Event::Suspect { key, .. } if key == silent));
            assert!(of_silent.clone().count() > 0);
            assert!(of_silent.into_iter().all(|seen| near.contains(&seen.node)));
        });
    }
}

// GS-1
#[test]
fn a_whole_section_that_crashes_is_found_by_the_others() {
    with_seed("a_whole_section_that_crashes_is_found_by_the_others", first_seed(), |seed| {
        let mut world = sectioned(seed);
        let rows = world.gossip(11).map(|g| g.rows(world.now()).map(|row| row.key).collect());
        let section: Vec<u32> = rows.unwrap_or_default();
        assert!(section.contains(&11) && section.len() < NODES as usize);
        section.iter().for_each(|&node| world.crash(node));
        assert!(world.run_until(seconds(60), all_agree), "the dead section is still alive to some");
        assert_eq!(declared_dead(&world).len(), section.len());
    });
}

// GS-3
#[test]
fn many_crashes_at_once_are_known_everywhere_within_five_seconds() {
    with_seed(
        "many_crashes_at_once_are_known_everywhere_within_five_seconds",
        first_seed(),
        |seed| {
            let mut world = World::new(seed, 400, Config::default());
            world.start_acquainted();
            world.run_for(seconds(12));
            let (crashed, at) = ((0..400).step_by(20), world.now());
            crashed.clone().for_each(|node| world.crash(node));
            world.run_for(seconds(8));
            let last = crashed.flat_map(|node| death_known(&world, node, 1)).max().unwrap();
            assert!(last.since(at) < seconds(5), "{:?}", last.since(at));
            assert_eq!(declared_dead(&world).len(), 20);
        },
    );
}

// G-3
#[test]
fn shared_probes_suspect_a_silent_member_within_a_few_periods() {
    with_seed("shared_probes_suspect_a_silent_member_within_a_few_periods", first_seed(), |seed| {
        let mut world = sectioned(seed);
        let mut delays = Duration::ZERO;
        for silent in 0..10 {
            // Probes are shared only while there is no news.
            world.run_for(seconds(40));
            let (at, _) = (world.now(), world.take_seen());
            world.isolate(silent);
            let suspects =
                |event: &Event<u32>| matches!(event, Event::Suspect { key, .. } if *key == silent);
            assert!(world.run_until(seconds(15), |world| {
                world.seen().iter().any(|seen| suspects(&seen.event))
            }));
            delays += world.now().since(at);
        }
        assert!(delays / 10 < seconds(3), "{delays:?}");
    });
}

#[test]
fn labels_and_draining_are_known_in_every_section() {
    with_seed("labels_and_draining_are_known_in_every_section", first_seed(), |seed| {
        let mut world = sectioned(seed);
        for draining in [false, true] {
            world.offer(7, Record { labels: vec!["gpu".into()], draining, ..Record::default() });
            let is_known = |world: &World| {
                (0..NODES).all(|node| {
                    let profile = world.gossip(node).and_then(|gossip| gossip.profile(7));
                    profile.is_some_and(|(record, drains)| {
                        record.labels == ["gpu"] && drains == draining
                    })
                })
            };
            assert!(world.run_until(seconds(10), is_known), "draining: {draining}");
        }
    });
}

// GH-1
#[test]
fn no_node_of_the_larger_side_ends_when_a_partition_heals() {
    with_seed("no_node_of_the_larger_side_ends_when_a_partition_heals", first_seed(), |seed| {
        let (nodes, majority) = (200, 150);
        let pairs = || (0..majority).flat_map(|a| (majority..nodes).map(move |b| (a, b)));
        for duration in [8, 15, 30] {
            let mut world = World::new(seed, nodes, Config::default());
            world.start_acquainted();
            world.run_for(seconds(12));
            pairs().for_each(|(a, b)| world.cut(a, b));
            world.run_for(seconds(duration));
            pairs().for_each(|(a, b)| world.heal(a, b));
            world.run_for(seconds(60));
            assert!(all_agree(&world), "views differ after a partition of {duration} s");
            assert_eq!(
                (0..majority).filter(|node| world.boot(*node) > 1).count(),
                0,
                "{duration} s"
            );
        }
    });
}

#[test]
fn a_wave_of_joins_does_not_delay_the_news_of_a_crash() {
    with_seed("a_wave_of_joins_does_not_delay_the_news_of_a_crash", first_seed(), |seed| {
        let config = Config { section_members_max: 16, ..Config::default() };
        let mut world = World::new(seed, 260, config);
        for node in 0..260 {
            if node == 220 {
                world.crash(7);
            }
            world.start(node);
            world.run_for(Duration::from_millis(50));
        }
        let knows = |node: &u32| {
            let view = world.gossip(*node).and_then(|gossip| gossip.member(7));
            view.is_some_and(|crashed| crashed.state.is_gone())
        };
        // Gossip can miss a member, which then learns it from a comparison.
        assert!((0..200).filter(knows).count() >= 195);
        assert!(world.run_until(seconds(30), all_agree), "the wave did not reach all members");
        assert_eq!(declared_dead(&world).len(), 1);
    });
}

// G-3
#[test]
fn on_overloaded_hosts_only_the_silent_member_is_declared_dead() {
    with_seed(
        "on_overloaded_hosts_only_the_silent_member_is_declared_dead",
        first_seed(),
        |seed| {
            let mut world = sectioned(seed);
            (0..NODES).for_each(|node| world.starve(node, seconds(1)));
            world.isolate(23);
            world.run_for(seconds(600));
            for gossip in
                (0..NODES).filter(|node| *node != 23).map(|node| world.gossip(node).unwrap())
            {
                let ended =
                    gossip.members().filter(|member| member.state.is_gone() || member.boot > 1);
                assert_eq!(ended.map(|member| member.key).collect::<Vec<_>>(), [23]);
            }
        },
    );
}

// GM-1
#[test]
fn all_members_use_the_smallest_full_mesh_that_a_living_one_asks_for() {
    let name = "all_members_use_the_smallest_full_mesh_that_a_living_one_asks_for";
    with_seed(name, first_seed(), |seed| {
        let mut world = World::new(seed, 24, Config::default());
        for (node, size) in [(7, 8), (9, 200)] {
            let labels = vec![format!("{FULL_MESH_LABEL}{size}")];
            world.offer(node, Record { labels, ..Record::default() });
        }
        let large = |world: &World| {
            world.running().filter(|node| world.gossip(*node).unwrap().is_large()).count()
        };
        world.start_all();
        assert!(world.run_until(seconds(20), |world| large(world) == 24 && all_agree(world)));
        world.leave(7);
        assert!(world.run_until(seconds(20), |world| large(world) == 0 && all_agree(world)));
        assert_eq!(declared_dead(&world), []);
    });
}

// GP-2
#[test]
fn a_node_that_leaves_the_full_mesh_announces_the_profiles_that_replace_records() {
    let name = "a_node_that_leaves_the_full_mesh_announces_the_profiles_that_replace_records";
    with_seed(name, first_seed(), |seed| {
        let mut world = settled(seed, 8);
        let labels = vec![format!("{FULL_MESH_LABEL}3")];
        world.take_seen();
        world.offer(7, Record { labels, ..Record::default() });
        assert!(world.run_until(seconds(20), |world| world.gossip(0).unwrap().is_large()));
        for key in 1..8 {
            let changed = Event::RecordChanged { key, boot: 1 };
            assert!(world.seen().iter().any(|it| it.node == 0 && it.event == changed), "{key}");
        }
    });
}
