//! One watch of the members, which changes only when their standing, draining, kinds or labels do.

use std::sync::{Arc, Weak};
use std::time::Duration;

use mobula_actors::SpawnBoxed;
use tokio::sync::watch;

use crate::members::member::{Member, Standing};
use crate::members::peers::Peers;

/// Changes within this time are announced together.
const GATHERING_TIME: Duration = Duration::from_millis(25);

/// The members with this node first, and without their free capacity. It closes when the node ends or is declared dead.
pub(crate) type MemberWatch = watch::Receiver<Arc<[Member]>>;

/// The watch of a node, whose sender belongs to the task that updates it.
pub(super) struct SharedWatch(Weak<watch::Sender<Arc<[Member]>>>, MemberWatch);

impl Peers {
    /// Returns the watch, after bringing it up to date.
    pub(crate) fn watch_members(self: &Arc<Self>) -> MemberWatch {
        let SharedWatch(sender, members) = self.member_watch.get_or_init(|| {
            let (sender, members) = watch::channel(Arc::default());
            let sender = Arc::new(sender);
            let shared = SharedWatch(Arc::downgrade(&sender), members);
            self.system.runtime().spawn_boxed(self.clone().announce_members(sender));
            shared
        });
        if let Some(sender) = sender.upgrade() {
            self.update_members(&sender);
        }
        members.clone()
    }

    /// Whether the kinds and labels of all members that answer have arrived.
    pub(crate) fn knows_all_records(&self) -> bool {
        let is_missing = self
            .membership
            .known(|member, record| member.standing == Standing::Alive && record.is_none());
        !is_missing.contains(&true)
    }

    async fn announce_members(self: Arc<Self>, sender: Arc<watch::Sender<Arc<[Member]>>>) {
        loop {
            let changed = self.changed.notified();
            if self.engine.is_stopping() || self.membership.is_fenced() {
                return;
            }
            self.update_members(&sender);
            changed.await;
            tokio::time::sleep(GATHERING_TIME).await;
        }
    }

    fn update_members(&self, sender: &watch::Sender<Arc<[Member]>>) {
        sender.send_if_modified(|members| {
            std::mem::replace(members, self.members_without_load()) != *members
        });
    }

    fn members_without_load(&self) -> Arc<[Member]> {
        let without_load = |member: Member| Member {
            cpu_milli: (member.cpu_milli.0, 0),
            memory_bytes: (member.memory_bytes.0, 0),
            ..member
        };
        self.members().into_iter().map(without_load).collect()
    }
}
