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

mod other {
    use super::{Deserialize, Serialize, protocol};
    #[derive(Serialize, Deserialize)]
    pub(crate) enum Old {
        Add(u64),
    }
    protocol!(Old = "test.sum/1");
}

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

/// Returns how a node that has `Old` judges the messages of `M`.
async fn judged<M: mobula_actors::Protocol>() -> (Shapes, Judged) {
    let (sender, receiver) = (Shapes::default(), Shapes::default());
    let said = own::<M>(&sender);
    let shape = said.analysis.shape.encode();
    receiver.said(node(1), said.number, said.name.into(), &shape, false).unwrap();
    let judged = receiver.judge(node(1), said.number, &own::<Old>(&receiver), false);
    (receiver, judged)
}

/// SP-1, SP-2.
#[tokio::test]
async fn compatible_messages_are_accepted_and_others_are_refused_with_both_views() {
    let fits =
        |judged| matches!(judged, Judged { verdict: Ok(Reading::Positional), is_news: true });
    let (receiver, equal) = judged::<Old>().await;
    assert!(fits(equal));
    assert!(!receiver.differs(node(1), "test.sum/1"));
    assert!(!receiver.judge(node(1), 1, &own::<Old>(&receiver), false).is_news, "reported once");
    let (receiver, appended) = judged::<newer::Old>().await;
    assert!(fits(appended));
    assert!(receiver.differs(node(1), "test.sum/1"));
    let (_, other) = judged::<other::Old>().await;
    let why = "test.sum/1: Old.Add.0 is i64 for its receiver and u64 for its sender";
    assert_eq!((other.verdict.unwrap_err().as_str(), other.is_news), (why, true));
}

#[tokio::test]
async fn an_unknown_number_is_refused_and_so_is_another_protocol() {
    let (receiver, _) = judged::<Old>().await;
    let mine = own::<Old>(&receiver);
    assert!(receiver.judge(node(1), 7, &mine, false).verdict.is_err());
    assert!(receiver.judge(node(2), 1, &mine, false).verdict.is_err());
    receiver.said(node(1), 2, "test.other/1".into(), &mine.analysis.shape.encode(), false).unwrap();
    let why = receiver.judge(node(1), 2, &mine, false).verdict.unwrap_err();
    assert!(why.contains("test.other/1") && why.contains("test.sum/1"), "{why}");
    receiver.said(node(1), 3, "test.sum/1".into(), b"no shape", false).unwrap();
    assert!(receiver.judge(node(1), 3, &mine, false).verdict.is_err());
}

#[tokio::test]
async fn a_shape_is_sent_once_for_each_connection() {
    let shapes = Shapes::default();
    let mine = own::<Old>(&shapes);
    let mut said = 0;
    let mut introduce = |again| {
        shapes.introduce(node(1), &mine, again, || {
            said += 1;
            Ok::<_, ()>(())
        })
    };
    assert_eq!(introduce(false), Ok(Standing::Said));
    assert_eq!(introduce(false), Ok(Standing::Said));
    assert_eq!(introduce(true), Ok(Standing::Said));
    shapes.answered(node(1), mine.number, Some("no".into()));
    assert_eq!(introduce(true), Ok(Standing::Misfits("no".into())));
    shapes.end(node(1));
    assert_eq!(introduce(false), Ok(Standing::Said));
    shapes.answered(node(1), mine.number, None);
    assert_eq!(introduce(false), Ok(Standing::Fits));
    assert_eq!(said, 3);
    // A shape that could not be sent is sent with the next message.
    assert_eq!(shapes.introduce(node(2), &mine, false, || Err(1)), Err(1));
    assert_eq!(shapes.introduce(node(2), &mine, false, || Ok::<_, ()>(())), Ok(Standing::Said));
}

#[derive(Serialize, Deserialize)]
struct Note {
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    number: u8,
}
protocol!(Note = "test.note/1");

#[tokio::test]
async fn what_cannot_be_sent_by_position_is_named() {
    let shapes = Shapes::default();
    let engine = Engine::new(1, Handle::current());
    let note = own::<Note>(&shapes);
    let why = note.obstacles(Schema::of::<Note>(), &engine).unwrap();
    assert!(why.contains("Note.text has `#[serde(skip_serializing_if = ..)]`"), "{why}");
    assert!(why.ends_with(INSTEAD), "{why}");
    assert_eq!(own::<Old>(&shapes).obstacles(Schema::of::<Old>(), &engine), None);
}

/// SP-3.
#[tokio::test]
async fn the_shapes_of_a_node_are_limited() {
    let shapes = Shapes::default();
    let say = |number: u32, shape: &[u8]| shapes.said(node(1), number, "name".into(), shape, false);
    assert_eq!(say(0, b""), None);
    assert_eq!(say(1, &vec![0; SHAPE_BYTES_MAX + 1]), None);
    assert_eq!(shapes.said(node(1), 1, "n".repeat(NAME_BYTES_MAX + 1), b"", false), None);
    let most = (SHAPES_BYTES_MAX / SHAPE_BYTES_MAX) as u32;
    for number in 1..=most {
        assert_eq!(say(number, &vec![0; SHAPE_BYTES_MAX]), Some(()));
    }
    assert_eq!(say(most + 1, b"x"), None);
    shapes.end(node(1));
    for number in 1..=PROTOCOLS_MAX as u32 {
        assert_eq!(say(number, b"x"), Some(()));
    }
    assert_eq!(say(PROTOCOLS_MAX as u32 + 1, b"x"), None);
    assert_eq!(shapes.said(node(2), 1, "name".into(), b"x", false), Some(()));
}

/// EN-1.
#[tokio::test]
async fn positions_are_accepted_only_for_the_same_fingerprint() {
    let shapes = Shapes::default();
    let (old, newer) = (own::<Old>(&shapes), own::<newer::Old>(&shapes));
    let fingerprint = old.analysis.fingerprint.unwrap().to_le_bytes();
    shapes.said(node(1), 1, old.name.into(), &fingerprint, true).unwrap();
    let verdict = |own: &Own, is_named| shapes.judge(node(1), 1, own, is_named).verdict;
    assert!(matches!(verdict(&old, true), Ok(Reading::SameType)));
    assert!(matches!(verdict(&old, false), Ok(Reading::Positional)));
    assert!(matches!(verdict(&newer, true), Ok(Reading::Named)));
    assert!(verdict(&newer, false).is_err());
}

#[derive(Serialize, Deserialize)]
enum Renumbered {
    #[serde(skip)]
    #[expect(dead_code, reason = "it only takes a number")]
    Tick,
    Deposit(i64),
    Withdraw(i64),
}
protocol!(Renumbered = "test.renumbered/1");

#[tokio::test]
async fn a_variant_behind_a_skipped_one_is_never_taken_from_an_earlier_release() {
    let shapes = Shapes::default();
    let mine = own::<Renumbered>(&shapes);
    shapes.said(node(1), 1, mine.name.into(), &mine.analysis.shape.encode(), false).unwrap();
    let why = shapes.judge(node(1), 1, &mine, false).verdict.unwrap_err();
    assert!(why.contains("`Deposit`") && why.contains("#[serde(skip)]"), "{why}");
}
