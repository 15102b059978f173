//! A chat whose rooms span a cluster. Each browser has a WebSocket to one of the nodes.
//!
//! ```sh
//! cargo build --release --features operate,websockets --example chat_room
//! mobula run --nodes 3 -- target/release/examples/chat_room    # then open http://localhost:8000
//! ```

use futures::StreamExt;
use mobula::prelude::*;
use mobula::serve::axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use mobula::serve::axum::extract::{Path, State};
use mobula::serve::axum::response::{Html, Response};
use mobula::serve::axum::{Extension, Router, routing::get};
use mobula::serve::{Closing, Http, Listener};
use mobula::topics::PresenceChange;

const TEXT_BYTES_MAX: usize = 4 << 10;

#[derive(Clone, Serialize, Deserialize)]
struct Line {
    name: String,
    text: String,
}

/// What a page is sent, as JSON.
#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Event {
    Line(Line),
    /// All nodes have this line of the page's own, so the death of this node cannot lose it.
    Sent(String),
    /// Names, and whether each has joined or left.
    Presence(Vec<(String, bool)>),
    Trouble(String),
}

#[tokio::main]
async fn main() -> Result<(), Fault> {
    let port = std::env::args().nth(1).unwrap_or_else(|| "8000".into());
    let node = Node::builder().start_from_env().await?;
    let routes = Router::new()
        .route("/", get(Html(include_str!("page.html"))))
        .route("/rooms/{room}/{name}", get(enter))
        .with_state(node.clone());
    Http::new().merge(routes).listen(Listener::new(port).share_port()).serve(&node).await?;
    Ok(())
}

async fn enter(
    State(node): State<Node>,
    Path((room, name)): Path<(String, String)>,
    Extension(closing): Extension<Closing>,
    upgrade: WebSocketUpgrade,
) -> Response {
    upgrade.max_message_size(TEXT_BYTES_MAX).on_upgrade(async move |mut socket| {
        let visit = async { visit(node.topic(&room)?, name, &mut socket).await };
        let ended = tokio::select! {
            ended = visit => ended,
            () = closing.begun() => Ok(()),
        };
        // These fail if the page has left. If it has not, it connects again, perhaps to another node.
        if let Err(why) = ended {
            let _ = tell(&mut socket, Event::Trouble(why.to_string())).await;
        }
        let _ = socket.send(Message::Close(None)).await;
    })
}

/// Passes lines both ways until the page leaves.
async fn visit(room: Topic<Line>, name: String, socket: &mut WebSocket) -> Result<(), Fault> {
    // A page on a slow connection must not hold up the room.
    let mut lines = room.stream().when_slow(Slow::Skip).await?;
    let presence = room.presence::<()>().await?;
    let _attendance = presence.join(&name, ())?;
    // When a node dies, all its visitors leave at once.
    let mut changes = presence.changes().ready_chunks(1_000);
    loop {
        let event = tokio::select! {
            Some(line) = lines.next() => match line {
                Ok(line) => Event::Line(line),
                Err(missed) => Event::Trouble(missed.to_string()),
            },
            Some(changes) = changes.next() => {
                Event::Presence(changes.into_iter().filter_map(movement).collect())
            }
            received = socket.recv() => match received.transpose()? {
                Some(Message::Text(text)) => {
                    room.publish(Line { name: name.clone(), text: text.to_string() }).await?;
                    room.flush().await?;
                    Event::Sent(text.to_string())
                }
                Some(Message::Close(_)) | None => return Ok(()),
                Some(_) => continue,
            },
        };
        tell(socket, event).await?;
    }
}

fn movement(change: PresenceChange<()>) -> Option<(String, bool)> {
    match change {
        PresenceChange::Joined(who) => Some((who.key, true)),
        PresenceChange::Left(who) => Some((who.key, false)),
        PresenceChange::Updated(_) => None,
    }
}

async fn tell(socket: &mut WebSocket, event: Event) -> Result<(), Fault> {
    Ok(socket.send(serde_json::to_string(&event)?.into()).await?)
}
