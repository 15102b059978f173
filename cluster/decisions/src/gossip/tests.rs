//! The table of members and the view, update by update. Whole clusters are in `tests/sim`.

use super::message::{Status, Update};
use super::*;

const BOOT: u64 = 1;

/// Node 1, connected to 2 and 3, whose records it has.
fn node() -> Gossip<u32> {
    let mut gossip = Gossip::new(1, BOOT, 1, Config::default());
    for key in [2, 3] {
        let address = key.to_string();
        step(&mut gossip, 0, Input::Connected { key, boot: BOOT, address });
        frame(&mut gossip, 0, key, Vec::new(), record(key, 1, Record::default()));
    }
    gossip
}

fn record(key: u32, seq: u64, record: Record) -> Body<u32> {
    let age = digest::Age::new(Time(0), Time(0));
    let rows = vec![message::Versioned { key, boot: BOOT, seq, age, record }];
    Body::Delta { rows, digest: digest::Digest::default(), answer: false }
}

fn step(gossip: &mut Gossip<u32>, at_ms: u64, input: Input<u32>) -> Vec<Event<u32>> {
    let mut out = Vec::new();
    gossip.handle(Time(at_ms * 1_000), input, &mut out);
    let event = |output| match output {
        Output::Event(event) => Some(event),
        _ => None,
    };
    out.into_iter().filter_map(event).collect()
}

fn frame(
    gossip: &mut Gossip<u32>,
    at_ms: u64,
    from: u32,
    updates: Vec<Update<u32>>,
    body: Body<u32>,
) -> Vec<Event<u32>> {
    step(gossip, at_ms, Input::Frame { from, bytes: Frame { updates, body }.encode() })
}

fn update(key: u32, status: Status<u32>) -> Update<u32> {
    Update { key, boot: BOOT, status }
}

/// Lets time pass while 2 is heard and 3 is silent, and node 1 accuses nobody itself.
fn wait(gossip: &mut Gossip<u32>, from_ms: u64, to_ms: u64) -> Vec<(u64, Event<u32>)> {
    let mut events = Vec::new();
    for at in (from_ms..to_ms).step_by(100) {
        gossip.swim.probes.open.clear();
        let seen = frame(gossip, at, 2, Vec::new(), Body::Updates);
        events.extend(seen.into_iter().map(|event| (at, event)));
    }
    events
}

fn accuse(gossip: &mut Gossip<u32>, accuser: u32) -> Vec<Event<u32>> {
    let status = Status::Suspect { incarnation: 0, accuser };
    frame(gossip, 0, 2, vec![update(3, status)], Body::Updates)
}

// G-3
#[test]
fn one_accuser_where_two_could_accuse_kills_nobody() {
    let mut gossip = node();
    assert_eq!(accuse(&mut gossip, 2), [Event::Suspect { key: 3, boot: BOOT }]);
    assert_eq!(accuse(&mut gossip, 2), [], "an accuser counts once");
    let events = wait(&mut gossip, 100, 30_000);
    assert_eq!(events, [(24_000, Event::Reachable { key: 3, boot: BOOT })]);
}

// G-3
#[test]
fn two_accusers_make_unreachable_at_once_and_dead_when_the_suspicion_expires() {
    let mut gossip = node();
    accuse(&mut gossip, 2);
    assert_eq!(accuse(&mut gossip, 7), [Event::Unreachable { key: 3, boot: BOOT }]);
    let events = wait(&mut gossip, 100, 30_000);
    assert_eq!(events, [(4_000, Event::Dead { key: 3, boot: BOOT })]);
    assert_eq!(gossip.view.rows(Time(0)).filter(|row| row.key == 3).count(), 0);
}

// G-2
#[test]
fn higher_incarnation_refutes_and_the_same_one_does_not() {
    let mut gossip = node();
    accuse(&mut gossip, 2);
    let alive = |incarnation| Status::alive(incarnation, String::new());
    assert_eq!(frame(&mut gossip, 1, 2, vec![update(3, alive(0))], Body::Updates), []);
    let refuted = frame(&mut gossip, 2, 2, vec![update(3, alive(1))], Body::Updates);
    assert_eq!(refuted, [Event::Reachable { key: 3, boot: BOOT }]);
    assert_eq!(accuse(&mut gossip, 2), [], "an accusation of the old incarnation is stale");
}

/// What node 1 tells `to` of `about`, alone and not by the way.
fn receive_update(outputs: &[Output<u32>], to: u32, about: u32) -> Vec<Status<u32>> {
    let frames = outputs.iter().filter_map(|output| match output {
        Output::Send { to: receiver, bytes } if *receiver == to => {
            Frame::<u32>::decode(bytes, &Config::default())
        }
        _ => None,
    });
    let updates =
        frames.filter(|frame| matches!(frame.body, Body::Updates)).flat_map(|f| f.updates);
    updates.filter(|update| update.key == about).map(|update| update.status).collect()
}

// G-2: the refutation may have passed this peer by.
#[test]
fn whoever_still_suspects_this_node_is_answered_though_it_was_refuted_before() {
    let mut gossip = node();
    let doubt = || vec![update(1, Status::Suspect { incarnation: 0, accuser: 3 })];
    frame(&mut gossip, 1, 2, doubt(), Body::Updates);
    for at in 10..40 {
        step(&mut gossip, at * 1_000, Input::Tick);
    }
    let mut out = Vec::new();
    let bytes = Frame { updates: doubt(), body: Body::Updates }.encode();
    gossip.handle(Time(40_000_000), Input::Frame { from: 3, bytes }, &mut out);
    let refuted = Status::alive(1, String::new());
    assert!(receive_update(&out, 3, 1).contains(&refuted), "{out:?}");
}

// G-2: its answer comes here, whoever else hears of it.
#[test]
fn a_member_is_told_at_once_that_it_is_suspected() {
    let mut gossip = node();
    let status = Status::Suspect { incarnation: 0, accuser: 2 };
    let bytes = Frame { updates: vec![update(3, status.clone())], body: Body::Updates }.encode();
    let mut out = Vec::new();
    gossip.handle(Time(1), Input::Frame { from: 2, bytes }, &mut out);
    assert!(receive_update(&out, 3, 3).contains(&status), "{out:?}");
}

// G-1
#[test]
fn dead_life_stays_dead_whatever_is_claimed_and_a_larger_boot_lives() {
    let mut gossip = node();
    gossip.swim.end_life(3, BOOT, State::Dead, &mut Vec::new());
    let alive = Status::alive(9, String::new());
    frame(&mut gossip, 2, 2, vec![update(3, alive.clone())], Body::Updates);
    frame(&mut gossip, 2, 3, Vec::new(), Body::Updates);
    assert_eq!(gossip.member(3).map(|member| member.state), Some(State::Dead));
    let newer = Update { key: 3, boot: BOOT + 1, status: alive };
    let born = frame(&mut gossip, 3, 2, vec![newer], Body::Updates);
    assert_eq!(born, [Event::Alive { key: 3, boot: BOOT + 1, address: String::new() }]);
}

// G-1
#[test]
fn a_death_is_reported_once_and_only_for_a_member_that_was_known() {
    let (mut gossip, mut out) = (node(), Vec::new());
    for (key, state) in [(3, State::Dead), (3, State::Left), (9, State::Dead)] {
        gossip.swim.end_life(key, BOOT, state, &mut out);
    }
    assert_eq!(out, [Output::Event(Event::Dead { key: 3, boot: BOOT })]);
}

// G-1
#[test]
fn the_records_that_a_dead_member_sends_are_ignored() {
    let mut gossip = node();
    gossip.swim.end_life(3, BOOT, State::Dead, &mut Vec::new());
    let news = || record(2, 5, Record { cpu_milli_free: 50, ..Record::default() });
    assert_eq!(frame(&mut gossip, 1, 3, Vec::new(), news()), []);
    let changed = frame(&mut gossip, 2, 2, Vec::new(), news());
    assert_eq!(changed, [Event::RecordChanged { key: 2, boot: BOOT }]);
}

// G-3: a refutation may be waiting to be read.
#[test]
fn a_suspicion_does_not_expire_while_this_node_is_paused() {
    let mut gossip = node();
    accuse(&mut gossip, 2);
    accuse(&mut gossip, 7);
    assert_eq!(wait(&mut gossip, 10_000, 13_000), []);
    wait(&mut gossip, 13_000, 15_000);
    assert_eq!(gossip.member(3).map(|member| member.state), Some(State::Dead));
}

// G-3: whoever was not running has no word on the silence of others.
#[test]
fn node_that_did_not_run_for_a_while_accuses_nobody() {
    let mut gossip = node();
    let probing = |gossip: &Gossip<u32>| !gossip.swim.probes.open.is_empty();
    let started = (1..2_000).find(|&at| {
        step(&mut gossip, at, Input::Tick);
        probing(&gossip)
    });
    let started = started.expect("a probe within two periods");
    assert_eq!(step(&mut gossip, started + 10_000, Input::Tick), []);
    assert!(!probing(&gossip));
}

// G-5
#[test]
fn node_told_of_its_death_by_enough_says_so_once_and_falls_silent() {
    let mut gossip = node();
    let fenced = Body::Fenced { boot: BOOT, alive: 2 };
    assert_eq!(frame(&mut gossip, 1_000, 2, Vec::new(), fenced), [], "one of two");
    let ping = Body::Ping { nonce: 1 };
    let receive_update = frame(&mut gossip, 1_001, 3, vec![update(1, Status::Dead)], ping);
    assert_eq!(receive_update, [Event::SelfDeclaredDead { boot: BOOT }]);
    assert_eq!(step(&mut gossip, 60_000, Input::Tick), []);
    assert_eq!(gossip.poll_timeout(), None);
}

// G-5: also when it says so again and again, and of a life to come; it is told the same, and is dead
// itself in the end.
#[test]
fn one_member_alone_ends_nobody() {
    let mut gossip = node();
    for at in 1..10 {
        let updates = vec![Update { key: 1, boot: BOOT + at, status: Status::Dead }];
        assert_eq!(frame(&mut gossip, at * 300, 2, updates, Body::Updates), []);
        let mut out = Vec::new();
        let accusation: Frame<u32> =
            Frame { updates: Vec::new(), body: Body::Fenced { boot: BOOT, alive: 99 } };
        let bytes = accusation.encode();
        let now = Time((at * 300 + 250) * 1_000);
        gossip.handle(now, Input::Frame { from: 2, bytes }, &mut out);
        let answer = message::plain(2, Body::Fenced { boot: BOOT, alive: 2 });
        assert!(out.contains(&answer), "{out:?}");
    }
    let updates = vec![update(1, Status::Dead)];
    let ended = frame(&mut gossip, 3_300, 2, updates, Body::Updates);
    assert_eq!(ended.first(), Some(&Event::Dead { key: 2, boot: BOOT }));
}

// G-5: and does not make the word of another enough.
#[test]
fn the_weaker_side_of_a_partition_is_no_accuser() {
    let mut gossip = node();
    gossip.swim.end_life(3, BOOT, State::Dead, &mut Vec::new());
    let fenced = || Body::Fenced { boot: BOOT, alive: 1 };
    assert_eq!(frame(&mut gossip, 2, 3, Vec::new(), fenced()), []);
    assert_eq!(frame(&mut gossip, 3, 2, Vec::new(), fenced()), [], "one of two");
}

/// Node 1 with the given residents and visitors, of which it has declared the `dead` ones dead.
fn node_among(residents: &[u32], visitors: &[u32], dead: &[u32]) -> Gossip<u32> {
    let mut gossip = Gossip::new(1, BOOT, 1, Config::default());
    for &key in residents.iter().chain(visitors) {
        step(&mut gossip, 0, Input::Connected { key, boot: BOOT, address: key.to_string() });
    }
    visitors.iter().for_each(|key| gossip.note_visitor(*key));
    dead.iter().for_each(|key| gossip.swim.end_life(*key, BOOT, State::Dead, &mut Vec::new()));
    gossip
}

/// Whether node 1 ends if these peers keep reporting its death, each with the size of its side.
/// Its other peers answer.
fn steps_down(mut gossip: Gossip<u32>, reports: &[(u32, u32)]) -> bool {
    let mut out = Vec::new();
    for at_ms in (20_000..28_000).step_by(500) {
        for &(from, alive) in reports {
            gossip.swim.connections.values_mut().for_each(|it| it.answer_due = None);
            let bytes =
                Frame::<u32> { updates: Vec::new(), body: Body::Fenced { boot: BOOT, alive } };
            gossip.frame(Time(at_ms * 1_000), from, &bytes.encode(), &mut out);
        }
    }
    out.contains(&Output::Event(Event::SelfDeclaredDead { boot: BOOT }))
}

// G-5: of the other side, node 0 wins the tie against this node, and node 3 has not been declared dead yet.
#[test]
fn a_won_tie_and_a_vote_are_not_added_up_to_a_majority() {
    let mut gossip = node_among(&[0, 2, 3], &[], &[0]);
    let fenced = || Body::Fenced { boot: BOOT, alive: 2 };
    assert_eq!(frame(&mut gossip, 20_000, 3, Vec::new(), fenced()), []);
    assert_eq!(frame(&mut gossip, 20_001, 0, Vec::new(), fenced()), []);
    assert!(steps_down(gossip, &[(0, 2), (2, 2), (3, 2)]));
}

// G-5: their records never arrive, since they consider this node dead.
#[test]
fn visitors_that_have_joined_the_other_side_end_nobody() {
    assert!(!steps_down(node_among(&[2, 4, 5], &[], &[]), &[(4, 0), (5, 0)]));
    assert!(!steps_down(node_among(&[4, 5], &[], &[]), &[(4, 0), (5, 0)]));
}

// G-5
#[test]
fn visitors_neither_outvote_residents_nor_keep_them_from_a_majority() {
    let gossip = || node_among(&[2], &[4, 5], &[]);
    assert!(!steps_down(gossip(), &[(4, 0), (5, 0)]));
    assert!(steps_down(gossip(), &[(2, 1)]));
}

// G-5
#[test]
fn a_paused_node_that_has_only_visitors_believes_them() {
    assert!(steps_down(node_among(&[], &[4], &[]), &[(4, 0)]));
    let mut visitor = node_among(&[], &[4], &[]);
    visitor.note_visitor(1);
    assert!(steps_down(visitor, &[(4, 0)]));
}

// G-5
#[test]
fn of_two_visitors_that_have_declared_each_other_dead_the_one_with_the_larger_key_ends() {
    for (other, ends) in [(0, true), (2, false)] {
        let mut visitor = node_among(&[], &[other], &[other]);
        visitor.note_visitor(1);
        assert_eq!(steps_down(visitor, &[(other, 0)]), ends, "{other}");
    }
}

#[test]
fn visitors_do_not_count_for_an_estimated_side() {
    assert_eq!(node_among(&[2], &[4, 5], &[]).swim.estimated_side(), 2);
}

#[test]
fn dead_visitors_do_not_count_against_the_majority() {
    assert!(!node_among(&[2, 3], &[4, 5], &[3, 4, 5]).swim.lacks_majority());
    assert!(node_among(&[2, 3], &[4, 5], &[2, 3]).swim.lacks_majority());
}

// G-5: as long as it hears the life that a new node's table holds dead.
#[test]
fn verdict_that_comes_with_a_table_gives_way_to_what_is_heard() {
    let mut gossip = node();
    let table = || Body::Compared { buckets: 0, more: false, answer: false };
    assert_eq!(frame(&mut gossip, 1, 2, vec![update(3, Status::Dead)], table()), []);
    assert_eq!(gossip.member(3).map(|member| member.state), Some(State::Alive));
    step(&mut gossip, 2, Input::ConnectionClosed { key: 3, bye: false });
    let died = frame(&mut gossip, 3, 2, vec![update(3, Status::Dead)], table());
    assert_eq!(died, [Event::Dead { key: 3, boot: BOOT }]);
}

// GY-1
#[test]
fn a_death_is_believed_only_from_a_peer_that_has_been_heard_for_a_while() {
    for (heard_until, at, is_believed) in
        [(0, 1, false), (11_000, 11_000, true), (11_000, 15_000, false)]
    {
        let mut gossip = node();
        wait(&mut gossip, 0, heard_until);
        let events = frame(&mut gossip, at, 2, vec![update(3, Status::Dead)], Body::Updates);
        assert_eq!(events.contains(&Event::Dead { key: 3, boot: BOOT }), is_believed, "{at}");
    }
}

// G-6
#[test]
fn older_version_of_a_record_and_one_of_an_unknown_node_are_not_taken() {
    let mut gossip = node();
    let rows =
        |key, seq, cpu_milli_free| record(key, seq, Record { cpu_milli_free, ..Record::default() });
    let changed = frame(&mut gossip, 1, 2, Vec::new(), rows(3, 5, 50));
    assert_eq!(changed, [Event::RecordChanged { key: 3, boot: BOOT }]);
    assert_eq!(frame(&mut gossip, 2, 2, Vec::new(), rows(3, 4, 40)), []);
    assert_eq!(frame(&mut gossip, 2, 2, Vec::new(), rows(9, 1, 10)), []);
    assert_eq!(frame(&mut gossip, 2, 2, Vec::new(), rows(1, 9, 10)), [], "its own is its own");
    let free: Vec<u64> = gossip.rows(Time(0)).map(|row| row.record.cpu_milli_free).collect();
    assert_eq!(free, [0, 50]);
}

// G-6
#[test]
fn a_record_that_is_newer_in_a_digest_is_requested() {
    /// The bodies of the frames that the node sends in response to an input.
    fn sent(gossip: &mut Gossip<u32>, at_ms: u64, input: Input<u32>) -> Vec<Body<u32>> {
        let mut out = Vec::new();
        gossip.handle(Time(at_ms * 1_000), input, &mut out);
        let body = |output| match output {
            Output::Send { bytes, .. } => Some(Frame::decode(&bytes, &Config::default())?.body),
            _ => None,
        };
        out.into_iter().filter_map(body).collect()
    }
    let mut ahead = node();
    frame(&mut ahead, 1, 3, Vec::new(), record(3, 5, Record::default()));
    let mut bodies = (1..50).flat_map(|tick| sent(&mut ahead, tick * 100, Input::Tick));
    let body = bodies.find(|body| matches!(body, Body::Digest(_))).unwrap();
    let bytes = Frame { updates: Vec::new(), body }.encode();
    let answers = sent(&mut node(), 1, Input::Frame { from: 2, bytes });
    assert!(answers.iter().any(|body| matches!(body, Body::Delta { answer: true, .. })));
}
