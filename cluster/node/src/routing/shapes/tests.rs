//! How shapes and fingerprints are exchanged and judged.

use mobula_actors::id::PeerKey;
use mobula_actors::protocol;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use super::*;

#[derive(Serialize, Deserialize)]
enum Old {
    Add(i64),
}
protocol!(Old = "test.sum/1");

mod newer {
    use super::{Deserialize, Serialize, protocol};
    #[derive(Serialize, Deserialize)]
    pub(crate) enum Old {
        Add(i64),
        Sub(i64),
    }
    protocol!(Old = "test.sum/1");
}

fn node(number: u8) -> NodeId {
    NodeId { key: PeerKey([number; 32]), boot: 1 }
}

fn own<M: mobula_actors::Protocol>(shapes: &Shapes) -> Arc<Own> {
    shapes.own(Schema::of::<M>(), &Engine::new(1, Handle::current()))
}

#[tokio::test]
async fn an_unknown_number_is_refused_and_so_is_another_protocol() {
    let shapes = Shapes::default();
    let mine = own::<Old>(&shapes);
    shapes.said(node(1), 1, mine.name.into(), b"").unwrap();
    assert!(shapes.judge(node(1), 7, &mine, true).verdict.is_err());
    assert!(shapes.judge(node(2), 1, &mine, true).verdict.is_err());
    shapes.said(node(1), 2, "test.other/1".into(), b"").unwrap();
    let why = shapes.judge(node(1), 2, &mine, true).verdict.unwrap_err();
    assert!(why.contains("test.other/1") && why.contains("test.sum/1"), "{why}");
    assert!(shapes.judge(node(1), 1, &mine, true).is_news);
    assert!(!shapes.judge(node(1), 1, &mine, true).is_news, "reported once");
}

#[tokio::test]
async fn a_shape_is_sent_once_for_each_connection() {
    let shapes = Shapes::default();
    let mine = own::<Old>(&shapes);
    let mut said = 0;
    let mut introduce = |again| {
        shapes.introduce(node(1), &mine, again, || {
            said += 1;
            Ok(())
        })
    };
    assert_eq!([false, false, true].map(&mut introduce), [Ok(false), Ok(false), Ok(false)]);
    shapes.end(node(1));
    assert_eq!(introduce(false), Ok(false));
    shapes.confirm(node(1), mine.number);
    assert_eq!(introduce(true), Ok(true));
    assert_eq!(said, 3);
    // A shape that could not be sent is sent with the next message.
    assert_eq!(shapes.introduce(node(2), &mine, false, || Err(Why::Full)), Err(Why::Full));
    assert_eq!(shapes.introduce(node(2), &mine, false, || Err(Why::Full)), Err(Why::Full));
}

/// SP-3.
#[tokio::test]
async fn the_protocols_of_a_node_are_limited() {
    let shapes = Shapes::default();
    let say = |number: u32| shapes.said(node(1), number, "name".into(), b"");
    assert_eq!(say(0), None);
    assert_eq!(shapes.said(node(1), 1, "n".repeat(NAME_BYTES_MAX + 1), b""), None);
    for number in 1..=PROTOCOLS_MAX as u32 {
        assert_eq!(say(number), Some(()));
    }
    assert_eq!((say(1), say(PROTOCOLS_MAX as u32 + 1)), (Some(()), None));
    assert_eq!(shapes.said(node(2), 1, "name".into(), b""), Some(()));
}

/// SP-1, EN-1.
#[tokio::test]
async fn positions_are_accepted_only_for_the_same_fingerprint() {
    let shapes = Shapes::default();
    let (old, newer) = (own::<Old>(&shapes), own::<newer::Old>(&shapes));
    let fingerprint = old.analysis.fingerprint.unwrap().to_le_bytes();
    shapes.said(node(1), 1, old.name.into(), &fingerprint).unwrap();
    let verdict = |own: &Own, is_named| shapes.judge(node(1), 1, own, is_named).verdict;
    assert!(matches!(verdict(&old, true), Ok(Reading::SameType)));
    assert!(matches!(verdict(&old, false), Ok(Reading::Positional)));
    assert!(matches!(verdict(&newer, true), Ok(Reading::Named)));
    assert!(verdict(&newer, false).is_err());
}
