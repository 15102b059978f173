//! Listens and dials in memory, and decides which connection carries a link, as `handler/join.rs` does.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::Poll;

use futures::task::AtomicWaker;
use mobula_actors::id::PeerKey;
use tokio::sync::mpsc::{Receiver, UnboundedReceiver, unbounded_channel};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::MemoryNetwork;
use super::connection::carry;
use super::socket::{Packet, Socket};
use crate::hello::{Class, Hello};
use crate::hub::{Claim, Command, Hub};
use crate::start::{announce, new_hub};
use crate::{DialOutcome, Inbound, Link, Net, NetConfig, NetError};

/// Port 0 becomes the first port from here on that no node has had.
const FIRST_PORT: u16 = 7001;

/// A connection that carries a link.
pub(super) struct Joined {
    pub(super) socket: Socket,
    pub(super) link: Link,
    pub(super) task_waker: Arc<AtomicWaker>,
}

/// Starts the network of a node on the runtime of the caller.
pub(crate) fn start(
    config: &NetConfig,
    network: MemoryNetwork,
    inbound: Arc<dyn Inbound>,
) -> Result<Net, NetError> {
    let options = [
        ("announce", config.announce.is_some()),
        ("relay", config.relay),
        ("relayed", config.relayed),
        ("mdns", config.mdns),
    ];
    if let Some((name, _)) = options.into_iter().find(|(_, is_set)| *is_set) {
        return Err(NetError::Setting { name, why: "a simulated network does not have it".into() });
    }
    let (hub, commands) = new_hub(config, 0, inbound);
    let (listener, dials) = unbounded_channel();
    if let Some(wanted) = &config.listen {
        let mut state = network.0.lock();
        let endpoint = match wanted.strip_suffix("/tcp/0") {
            Some(host) => (FIRST_PORT..u16::MAX)
                .map(|port| format!("{host}/tcp/{port}"))
                .find(|endpoint| !state.hosts.contains_key(endpoint)),
            None => Some(wanted.clone())
                .filter(|it| state.hosts.get(it).is_none_or(|(_, other)| other.is_closed())),
        };
        let taken = || NetError::Listen { address: wanted.clone(), why: "it is in use".into() };
        let endpoint = endpoint.ok_or_else(taken)?;
        let address = announce(&endpoint, &config.identity)?;
        hub.address.get_or_init(|| address);
        state.hosts.insert(endpoint, (hub.me.key, listener));
    }
    let (stop, stopped) = oneshot::channel();
    Ok(Net {
        addresses: Vec::from_iter(hub.address.get().cloned()),
        swarm: tokio::spawn(serve(hub.clone(), network, commands, dials, stopped)),
        hub,
        stop,
        uses_relays: false,
        #[cfg(feature = "mdns")]
        mdns: None,
    })
}

/// Starts a task for each connection. They end with this task.
async fn serve(
    hub: Arc<Hub>,
    network: MemoryNetwork,
    mut commands: Receiver<Command>,
    mut dials: UnboundedReceiver<Packet>,
    mut stopped: oneshot::Receiver<()>,
) {
    let mut connections = JoinSet::new();
    // A dial holds the other end of its entry until its outcome is known.
    let mut in_progress = BTreeMap::<String, Weak<()>>::new();
    loop {
        let (key, address) = tokio::select! {
            _ = &mut stopped => return,
            Some(_) = connections.join_next() => continue,
            Some(Packet::Connect(socket)) = dials.recv() => {
                connections.spawn(accept(hub.clone(), *socket));
                continue;
            }
            Some(command) = commands.recv() => match command {
                Command::Dial(key, address) => (Some(key), address),
                Command::DialAddress(address) => (None, address),
                // One connection carries all lanes here.
                Command::DialBulk(..) => continue,
            },
        };
        in_progress.retain(|_, dial| dial.strong_count() > 0);
        if in_progress.contains_key(&address) || key.is_some_and(|it| hub.open_link(&it).is_some())
        {
            continue;
        }
        let (hub, token) = (hub.clone(), Arc::new(()));
        in_progress.insert(address.clone(), Arc::downgrade(&token));
        let endpoint = address.split("/p2p/").next().unwrap_or_default();
        let socket = Socket::connect(&network, hub.me.key, endpoint);
        connections.spawn(async move {
            let dialed = dial(&hub, socket, key, address).await;
            drop(token);
            match (dialed, key) {
                (Ok(joined), _) => carry(joined).await,
                (Err(outcome), Some(key)) if hub.open_link(&key).is_none() => {
                    hub.inbound.dial_outcome(key, outcome);
                }
                (Err(_), _) => {}
            }
        });
    }
}

async fn dial(
    hub: &Arc<Hub>,
    mut socket: Socket,
    key: Option<PeerKey>,
    address: String,
) -> Result<Joined, DialOutcome> {
    match timeout(hub.limits.dial_timeout, socket.receive()).await {
        Ok(Packet::Accepted) => {}
        Ok(_) => return Err(DialOutcome::Refused),
        Err(_) => return Err(DialOutcome::TimedOut),
    }
    let handshake = async {
        let hello = hello_of_peer(hub, &mut socket).await?;
        if socket.peer_key == hub.me.key || key.is_some_and(|key| key != socket.peer_key) {
            return Err(DialOutcome::WrongKey);
        }
        socket.send(Packet::Hello(hub.hello(Class::Control)));
        join(hub, socket, &hello, address).await
    };
    timeout(hub.limits.handshake_timeout, handshake).await.unwrap_or(Err(DialOutcome::TimedOut))
}

/// The listener greets first, so that it does not take a dial for a link that was given up while it was paused.
async fn accept(hub: Arc<Hub>, mut socket: Socket) {
    if hub.is_out(&socket.peer_key) {
        return;
    }
    let handshake = async {
        socket.send(Packet::Hello(hub.hello(Class::Control)));
        let hello = hello_of_peer(&hub, &mut socket).await?;
        join(&hub, socket, &hello, hello.address.clone()).await
    };
    if let Ok(Ok(joined)) = timeout(hub.limits.handshake_timeout, handshake).await {
        carry(joined).await;
    }
}

async fn hello_of_peer(hub: &Hub, socket: &mut Socket) -> Result<Hello, DialOutcome> {
    match socket.receive().await {
        Packet::Hello(hello) if !hub.is_out(&socket.peer_key) => Ok(hello),
        _ => Err(DialOutcome::Denied),
    }
}

/// Lets the node with the smaller key choose the connection (N-3).
async fn join(
    hub: &Arc<Hub>,
    mut socket: Socket,
    hello: &Hello,
    address: String,
) -> Result<Joined, DialOutcome> {
    let (peer, spare) = (socket.peer_key, || DialOutcome::Other("the connection is spare".into()));
    let peer_chooses = !hub.chooses(&peer);
    if peer_chooses {
        match socket.receive().await {
            Packet::Open => {}
            Packet::Spare => {
                let is_linked = |cx: &mut std::task::Context<'_>| hub.is_linked(&peer, cx.waker());
                poll_fn(|cx| if is_linked(cx) { Poll::Ready(()) } else { Poll::Pending }).await;
                return Err(spare());
            }
            Packet::Replaced(boot) => {
                hub.inbound.replaced(peer, boot);
                return Err(DialOutcome::Denied);
            }
            _ => return Err(DialOutcome::Denied),
        }
    }
    let node = hello.node(peer);
    let task_waker = Arc::default();
    let claim = poll_fn(|cx| {
        let address = Some(address.clone()).filter(|address| !address.is_empty());
        match hub.claim_control(node, address, hello, peer_chooses, &task_waker, cx.waker()) {
            Claim::Wait => Poll::Pending,
            Claim::Carry(link) => Poll::Ready(Ok(link)),
            Claim::Spare => Poll::Ready(Err(Packet::Spare)),
            Claim::Stale(boot) => Poll::Ready(Err(Packet::Replaced(boot))),
        }
    });
    let link = claim.await.map_err(|refusal| {
        socket.send(refusal);
        spare()
    })?;
    if !peer_chooses {
        socket.send(Packet::Open);
    }
    hub.inbound.connected(node, link.clone(), address);
    Ok(Joined { socket, link, task_waker })
}
