//! Checks that recordings of every version of the wire format are still read, and written byte for byte:
//! see `cluster/net/corpus/README.md`.

use std::fs;

use mobula_actors::id::PeerKey;
use mobula_actors::wire::{Schema, Shape};
use mobula_actors::{Engine, Lost, Why};
use tokio::runtime::Handle;

use super::*;
use crate::groups::protocol::GroupMsg;
use crate::hosting::protocol::HostingMsg;
use crate::members::protocol::MemberMsg;
use crate::members::revocations::RevocationMsg;
use crate::monitors::protocol::MonitorMsg;
use crate::names::protocol::NameMsg;
use crate::objects::protocol::ObjectMsg;
use crate::observe::status::StatusQuery;
use crate::protocol::NodeProtocol;
use crate::routing::protocol::RoutingMsg;
use crate::trees::protocol::TreeMsg;
use mobula_net::Lane;
use mobula_net::corpus::{folders, lay, own_frames, take};

/// The shapes of the protocols between modules, each with the name of the file that records it.
fn shapes() -> Vec<(String, Shape)> {
    fn of<M: NodeProtocol>(engine: &Engine) -> (String, Shape) {
        let name = M::NAME.replace('/', "-");
        (format!("shape-{name}.bin"), Schema::of::<M>().shape(engine))
    }
    let engine = &Engine::new(1, Handle::current());
    vec![
        of::<RoutingMsg>(engine),
        of::<HostingMsg>(engine),
        of::<MonitorMsg>(engine),
        of::<MemberMsg>(engine),
        of::<NameMsg>(engine),
        of::<GroupMsg>(engine),
        of::<TreeMsg>(engine),
        of::<ObjectMsg>(engine),
        of::<RevocationMsg>(engine),
        of::<StatusQuery>(engine),
        of::<crate::keys::KeyMsg>(engine),
    ]
}

fn node(number: u8) -> NodeId {
    NodeId { key: PeerKey([number; 32]), boot: 1_700_000_000_000 }
}

fn actor() -> ActorId {
    ActorId { origin: 0x0123_4567_89ab_cdef, number: 300 }
}

fn message(head: &MessageHead, target: u64, behind: &[u8], payload: Vec<u8>) -> Message {
    let head = [&encode(head)[..], behind].concat().into();
    Message { kind: MESSAGE, target, head, payload: payload.into() }
}

fn messages() -> Vec<(&'static str, Lane, Message)> {
    let head = |body_behind, sizes: &[u32]| MessageHead {
        actor: actor(),
        epoch: Epoch(3),
        rest_us: None,
        calls: SmallVec::new(),
        parts: Parts { body_behind, sizes: sizes.into() },
    };
    let call = MessageHead {
        rest_us: Some(4_999_000),
        calls: vec![(None, 7), (Some(node(9).into()), 8)].into(),
        ..head(false, &[3, 2])
    };
    let pattern = |bytes: usize| (0..bytes).map(|at| at as u8).collect::<Vec<u8>>();
    let whole = message(&head(true, &[10_000]), 0, b"", pattern(10_000));
    let cut = message(&head(false, &[70_000]), 0, b"body", pattern(70_000));
    let parent = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01";
    vec![
        ("message-traced", Lane::Call, bare(TRACED, &(parent, head(false, &[])))),
        ("message-cast", Lane::Call, message(&head(false, &[]), 0, b"body", vec![])),
        ("message-call", Lane::Call, message(&call, 5, b"body", b"abcde".to_vec())),
        ("message-large-body", Lane::Call, whole),
        ("message-in-parts", Lane::Bulk, cut),
    ]
}

fn replies() -> Vec<(&'static str, Lane, Message)> {
    let refused = |outcome| {
        bare(REPLY, &ReplyHead { number: 7, outcome: Err(outcome), parts: Parts::default() })
    };
    let answer = ReplyHead {
        number: 7,
        outcome: Ok(()),
        parts: Parts { body_behind: false, sizes: [3].as_slice().into() },
    };
    let head = [&encode(&answer)[..], b"answer"].concat().into();
    let answer = Message { kind: REPLY, target: 0, head, payload: Bytes::from_static(b"abc") };
    let large = Why::TooLarge { bytes: 2 << 20, max: 1 << 20 };
    let text = || "text".to_owned();
    vec![
        ("reply-answer", Lane::Call, answer),
        ("reply-rejected", Lane::Call, refused(CallError::Rejected(Why::NoRoute))),
        ("reply-too-large", Lane::Call, refused(CallError::Rejected(large))),
        ("reply-misfit", Lane::Call, refused(CallError::Rejected(Why::Incompatible(text())))),
        ("reply-restarted", Lane::Call, refused(CallError::Rejected(Why::Restarted))),
        ("reply-unknown", Lane::Call, refused(CallError::Unknown(Lost::Dropped))),
        ("reply-undecodable", Lane::Call, refused(CallError::Unknown(Lost::Undecodable(text())))),
    ]
}

fn others() -> Vec<(&'static str, Lane, Message)> {
    let shape = ShapeHead { number: 5, name: "shop.counter/1".into() };
    let payload = Bytes::from(Shape::unknown().encode());
    let chunk = Message { kind: CHUNK, target: 9, head: Bytes::new(), payload: payload.clone() };
    let fits = |misfit: Option<&str>| FitsHead { number: 5, misfit: misfit.map(str::to_owned) };
    vec![
        ("credit", Lane::Control, bare(CREDIT, &CreditHead { actor: actor(), messages: 16 })),
        ("gone", Lane::Control, bare(GONE, &GoneHead { actor: actor() })),
        ("handed", Lane::Call, bare(HANDED, &HandedHead { number: 7, to: node(4) })),
        ("cancel", Lane::Call, bare(CANCEL, &CancelHead { number: 7 })),
        (
            "refused",
            Lane::Control,
            bare(REFUSED, &RefusedHead { actor: actor(), protocol: None, why: Why::Stopped }),
        ),
        ("shape", Lane::Call, Message { payload, ..bare(SHAPE, &shape) }),
        ("fits", Lane::Control, bare(FITS, &fits(None))),
        ("fits-not", Lane::Control, bare(FITS, &fits(Some("why")))),
        ("chunk", Lane::Bulk, chunk),
    ]
}

/// The name and the bytes of one frame or message of each kind, as this version writes them.
fn samples() -> Vec<(String, Vec<u8>)> {
    let all = messages().into_iter().chain(replies()).chain(others());
    let laid = all.map(|(name, lane, message)| (name.to_owned(), lay(lane, &message)));
    laid.chain(own_frames()).map(|(name, bytes)| (format!("{name}.bin"), bytes)).collect()
}

/// Decodes a frame and encodes it again.
fn again(message: &Message) -> Option<Message> {
    fn head<T: Serialize + DeserializeOwned>(message: &Message) -> Option<Bytes> {
        let (head, behind) = split::<T>(&message.head)?;
        Some([&encode(&head)[..], behind].concat().into())
    }
    let head = match message.kind {
        MESSAGE => head::<MessageHead>(message),
        TRACED => untrace(&message.head).and_then(|_| head::<(String, MessageHead)>(message)),
        REPLY => head::<ReplyHead>(message),
        CREDIT => whole::<CreditHead>(message).and_then(|_| head::<CreditHead>(message)),
        GONE => whole::<GoneHead>(message).and_then(|_| head::<GoneHead>(message)),
        HANDED => whole::<HandedHead>(message).and_then(|_| head::<HandedHead>(message)),
        CANCEL => whole::<CancelHead>(message).and_then(|_| head::<CancelHead>(message)),
        REFUSED => whole::<RefusedHead>(message).and_then(|_| head::<RefusedHead>(message)),
        SHAPE => Shape::decode(&message.payload).and_then(|_| head::<ShapeHead>(message)),
        FITS => whole::<FitsHead>(message).and_then(|_| head::<FitsHead>(message)),
        CHUNK => Some(message.head.clone()),
        _ => None,
    };
    head.map(|head| Message { head, ..message.clone() })
}

#[tokio::test]
async fn recordings_are_read_and_written_without_a_change() {
    let (newest, all) = folders();
    let shapes = shapes();
    if std::env::var_os("MOBULA_RECORD").is_some() {
        fs::create_dir_all(&newest).unwrap();
        for (name, bytes) in samples() {
            fs::write(newest.join(name), bytes).unwrap();
        }
        for (name, shape) in &shapes {
            fs::write(newest.join(name), shape.encode()).unwrap();
        }
    }
    for (name, bytes) in samples() {
        let recorded = fs::read(newest.join(&name)).unwrap_or_else(|_| panic!("{name} is missing"));
        assert_eq!(recorded, bytes, "{name} is written differently: increase the version");
    }
    for folder in all {
        for file in fs::read_dir(folder).unwrap() {
            let path = file.unwrap().path();
            let bytes = fs::read(&path).unwrap();
            if let Some((_, shape)) = shapes.iter().find(|(name, _)| path.ends_with(name)) {
                let recorded = Shape::decode(&bytes).unwrap();
                let fits = shape.fit(&recorded);
                assert!(fits.is_ok(), "{}: {}", path.display(), fits.unwrap_err());
                continue;
            }
            let Some((lane, message)) = take(&bytes) else { continue };
            let written =
                again(&message).unwrap_or_else(|| panic!("{} cannot be read", path.display()));
            assert_eq!(lay(lane, &written), bytes, "{}", path.display());
        }
    }
}
