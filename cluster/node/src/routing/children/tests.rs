use std::sync::mpsc::{Receiver, TryRecvError, channel};

use mobula_actors::id::PeerKey;

use super::*;

const NODE: NodeId = NodeId { key: PeerKey([1; 32]), boot: 1 };

fn actor(number: u64) -> ActorId {
    ActorId { origin: 1, number }
}

struct Supervised;

impl Watch for Supervised {
    fn notice(&self, _: Notice) {}
}

fn order(children: &Children, epoch: u64) {
    let watch: Arc<dyn Watch> = Arc::new(Supervised);
    children.ordered(actor(1), Epoch(epoch), Restart::Transient, Some(watch), None).unwrap();
}

fn watched(children: &Children) -> Receiver<Down> {
    let (told, downs) = channel();
    children.monitor(actor(1), Monitor::new(move |down| drop(told.send(down)))).unwrap();
    downs
}

/// H-2, H-3: a monitor is notified of the end of the run that it was set on.
#[test]
fn the_end_of_a_run_is_reported_once_and_that_of_an_older_one_never() {
    let children = Children::default();
    order(&children, 1);
    let starting = watched(&children);
    assert!(children.started(actor(1), Epoch(1), NODE));
    assert!(children.ended(actor(1), Epoch(1), &Exit::Killed).is_some());
    assert!(children.ended(actor(1), Epoch(1), &Exit::Killed).is_none());
    let down = Down { actor: actor(1), epoch: Epoch(1), exit: Exit::Killed, restarting: true };
    assert_eq!(starting.recv().as_ref(), Ok(&down));

    let between = watched(&children).recv().unwrap();
    assert_eq!((between.exit, between.restarting), (Exit::NoProc, true));

    order(&children, 2);
    let second = watched(&children);
    assert!(children.ended(actor(1), Epoch(1), &Exit::Normal).is_none());
    assert!(children.started(actor(1), Epoch(2), NODE));
    assert_eq!(second.try_recv(), Err(TryRecvError::Empty));
    assert!(children.ended(actor(1), Epoch(2), &Exit::Normal).is_some());
    let done = Down { epoch: Epoch(2), exit: Exit::Normal, restarting: false, ..down };
    assert_eq!(second.recv(), Ok(done));
}

#[test]
fn a_monitor_fires_when_its_run_is_replaced_by_a_newer_one() {
    let children = Children::default();
    order(&children, 1);
    assert!(children.started(actor(1), Epoch(1), NODE));
    let first = watched(&children);
    order(&children, 2);
    let exit = Exit::Fenced(Epoch(2));
    let down = Down { actor: actor(1), epoch: Epoch(1), exit, restarting: true };
    assert_eq!(first.recv(), Ok(down));
    let second = watched(&children);
    children.forget(actor(1));
    let gone = Exit::NoProc;
    let down = Down { actor: actor(1), epoch: Epoch(2), exit: gone, restarting: false };
    assert_eq!(second.recv(), Ok(down));
}

/// O-4 of `outgoing`.
#[test]
fn monitors_of_runs_elsewhere_are_removed_together() {
    let children = Children::default();
    order(&children, 1);
    assert!(children.started(actor(1), Epoch(1), NODE));
    let _watched = watched(&children);
    assert!(children.elsewhere(NODE).is_empty(), "it runs here");
    let me = NodeId { boot: 2, ..NODE };
    let given_up = children.elsewhere(me);
    let exit = Exit::NodeDead(NODE);
    assert_eq!(given_up[0].0, Down { actor: actor(1), epoch: Epoch(1), exit, restarting: false });
    assert_eq!((given_up.len(), given_up[0].1.len()), (1, 1));
    assert!(children.elsewhere(me)[0].1.is_empty());
}

#[test]
fn the_children_of_a_home_are_limited() {
    let children = Children::default();
    let order = |number| children.ordered(actor(number), Epoch(1), Restart::Temporary, None, None);
    for number in 0..CHILDREN_MAX as u64 {
        order(number).unwrap();
    }
    assert!(matches!(order(CHILDREN_MAX as u64), Err(SpawnError::Refused(_))));
    // Another run of an existing child does not count.
    order(0).unwrap();
    children.forget(actor(0));
    order(CHILDREN_MAX as u64).unwrap();
}
