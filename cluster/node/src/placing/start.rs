//! Starts an actor on the node that was found for it.

use std::sync::Arc;

use bytes::Bytes;
use mobula_actors::carrier::{Carrier, Monitor};
use mobula_actors::demand::Place;
use mobula_actors::id::{Epoch, NodeId};
use mobula_actors::spawner::{Local, Request, Site, Started, start_here};
use mobula_actors::{CallError, Exit, Lost, Payload, Restart, Settings, SpawnError, Why};

use crate::access::code::{is_code_kind, receiver_denied};
use crate::hosting::RunRequest;
use crate::hosting::exclusive::PERMIT_TIMEOUT;
use crate::hosting::protocol::{HostingMsg, StartOrder};
use crate::placing::{ANSWER_SLACK, Placer, TURN_SLACK};

impl Placer {
    /// Starts an actor that can only run on this node.
    pub(super) async fn start_local(
        &self,
        carrier: &Arc<dyn Carrier>,
        request: &mut Request,
    ) -> Result<Started, SpawnError> {
        if request.settings.place != Place::Here {
            let kind = request.seed.kind().to_owned();
            return Err(SpawnError::NotPortable { kind });
        }
        let reservation = self.choice().next_reservation(self.peers.id);
        let booking = self.hosting.book_here(reservation, request)?;
        let control = if request.settings.exclusive {
            let position = self.trees.position(&request.order);
            Box::pin(self.hosting.start_exclusive(request.clone(), self.peers.id, position)).await?
        } else {
            start_here(&self.peers.engine, request).await?
        };
        if let Some(booking) = booking {
            control.monitor(Monitor::new(move |_| drop(booking)));
        }
        let site = Site { control: Some(&control), cluster: None };
        let reference = request.seed.refer(&carrier.engine(), &site);
        Ok(Started { child: Arc::new(Local(control)), reference })
    }

    pub(crate) async fn start_at(
        &self,
        node: NodeId,
        reservation: u128,
        request: &Request,
    ) -> Result<(), SpawnError> {
        if node == self.peers.id {
            let position = self.trees.position(&request.order);
            let outlives_us = position.as_ref().is_some_and(|position| position.is_on_cluster());
            let run_request = RunRequest {
                seed: request.seed.clone(),
                settings: request.settings.clone(),
                order: request.order.clone(),
                home: self.peers.id,
                position,
                reservation,
                moves: outlives_us && moves(request),
                is_preemptible: moves(request),
            };
            let admitted = self.hosting.admit(run_request)?;
            return self.hosting.clone().host(admitted).await;
        }
        self.start_remote(node, reservation, request).await
    }

    async fn start_remote(
        &self,
        node: NodeId,
        reservation: u128,
        request: &Request,
    ) -> Result<(), SpawnError> {
        if is_code_kind(request.seed.kind()) {
            self.check_code_right(node).await?;
        }
        let carrier: Arc<dyn Carrier> = self.routing.clone();
        let args = request.seed.encode(&carrier);
        let args = args.ok_or_else(|| SpawnError::Refused("its arguments were used up".into()))?;
        let mut args = args.map_err(|why| SpawnError::Node(CallError::Rejected(why)))?;
        if !args.calls.is_empty() || !args.payloads.is_empty() {
            let why = "arguments for another node must not contain replies or payloads";
            return Err(SpawnError::Refused(why.into()));
        }
        let bytes = std::mem::take(&mut args.head);
        let Request { settings, order, seed, .. } = request;
        let timeout = settings.start_timeout.saturating_add(ANSWER_SLACK);
        let timeout = if order.epoch > Epoch(1) { timeout + TURN_SLACK } else { timeout };
        let timeout =
            if settings.exclusive { timeout.saturating_add(PERMIT_TIMEOUT) } else { timeout };
        let service = self.peers.module(node);
        let service = service.ok_or(SpawnError::Node(CallError::Rejected(Why::NoRoute)))?;
        let kind = seed.kind().to_owned();
        let position = self.trees.position(order);
        let answer = service
            .call(|started| {
                HostingMsg::Start(Box::new(StartOrder {
                    reservation,
                    home: self.peers.id,
                    kind,
                    args: Payload(Bytes::from(bytes)),
                    actor: order.id,
                    epoch: order.epoch,
                    checkpoint: order.checkpoint.clone().map(Payload),
                    mailbox_messages: settings.mailbox_messages as u64,
                    restart: settings.restart,
                    on_restart: settings.on_restart,
                    supervised: order.watch.is_some(),
                    moves: moves(request),
                    exclusive: settings.exclusive,
                    position,
                    start_timeout_ms: u64::try_from(settings.start_timeout.as_millis())
                        .unwrap_or(u64::MAX),
                    started,
                }))
            })
            .timeout(timeout)
            .await;
        match answer {
            Ok(started) => started,
            Err(CallError::Unknown(Lost::Disconnected)) => {
                Err(SpawnError::Start(Exit::NodeDead(node)))
            }
            Err(error) => Err(SpawnError::Node(error)),
        }
    }

    /// The node may have been chosen before there was a connection that told its rights (CR-2).
    async fn check_code_right(&self, node: NodeId) -> Result<(), SpawnError> {
        match self.peers.open_link(node, ANSWER_SLACK).await {
            Some(link) if link.may_send_code() => Ok(()),
            Some(_) => Err(SpawnError::Refused(receiver_denied(node))),
            None => Err(SpawnError::Node(CallError::Rejected(Why::Unreachable))),
        }
    }
}

/// Whether the supervisor would start the actor again on another node.
fn moves(request: &Request) -> bool {
    let Settings { place, restart, .. } = &request.settings;
    request.order.watch.is_some() && *place == Place::Anywhere && *restart != Restart::Temporary
}
