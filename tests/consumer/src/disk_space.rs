//! A service that tells how much disk space each node of a cluster has left.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use mobula::metrics::gauge;
use mobula::net::Verb;
use mobula::node::{Extension, Standing, WeakNode};
use mobula::prelude::*;

#[derive(Serialize, Deserialize)]
pub enum DiskSpaceMsg {
    /// How many bytes are free?
    Free(Reply<Result<u64, String>>),
}
protocol!(DiskSpaceMsg = "consumer.disk-space/1");

/// Free disk space in the file system of a folder.
pub struct DiskSpace {
    folder: PathBuf,
    /// What the node has asked of the service, in order.
    events: Mutex<Vec<&'static str>>,
}

impl DiskSpace {
    pub fn of(folder: impl Into<PathBuf>) -> Self {
        Self { folder: folder.into(), events: Mutex::default() }
    }

    pub fn events(&self) -> Vec<&'static str> {
        self.events.lock().unwrap().clone()
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let disk = rustix::fs::statvfs(&self.folder)?;
        Ok(disk.f_bavail * disk.f_frsize)
    }

    fn note(&self, event: &'static str) {
        self.events.lock().unwrap().push(event);
    }
}

impl Extension for DiskSpace {
    type Msg = DiskSpaceMsg;
    type Status = Option<u64>;

    fn right(_: &DiskSpaceMsg) -> Option<Verb> {
        Some(Verb::Find)
    }

    async fn start(&self, node: &WeakNode) -> Result<(), Fault> {
        self.free_bytes()?;
        assert!(node.upgrade().is_some(), "the node runs");
        self.note("start");
        Ok(())
    }

    async fn handle(&self, _: NodeId, message: DiskSpaceMsg) {
        match message {
            DiskSpaceMsg::Free(reply) => reply.send(self.free_bytes().map_err(|e| e.to_string())),
        }
    }

    async fn status(&self) -> Option<u64> {
        self.free_bytes().ok()
    }

    fn report_metrics(&self) {
        if let Ok(bytes) = self.free_bytes() {
            gauge!("consumer_disk_free_bytes").set(bytes as f64);
        }
    }

    fn node_died(&self, _: NodeId) {
        self.note("node died");
    }

    async fn drain(&self, _: Duration) {
        self.note("drain");
    }

    async fn stop(&self) {
        self.note("stop");
    }
}

/// What the service adds to a node.
pub trait DiskSpaceNode {
    /// The free bytes of each node that answers.
    fn free_disk_bytes(&self) -> impl Future<Output = BTreeMap<NodeId, u64>> + Send;
}

impl DiskSpaceNode for Node {
    async fn free_disk_bytes(&self) -> BTreeMap<NodeId, u64> {
        let mut free = BTreeMap::new();
        for member in self.members().iter().filter(|member| member.standing != Standing::Gone) {
            let Some(disk) = self.extension_on::<DiskSpace>(member.node) else { continue };
            if let Ok(Ok(bytes)) = disk.call(DiskSpaceMsg::Free).await {
                free.insert(member.node, bytes);
            }
        }
        free
    }
}
