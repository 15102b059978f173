//! Notes when a node learns of a death. Polling its members instead would delay it.

use std::sync::Mutex;
use std::time::SystemTime;

use mobula::actors::id::NodeId;
use mobula::extension::Extension;
use mobula::net::Verb;
use mobula::prelude::*;

#[derive(Default)]
pub struct Deaths(Mutex<Option<SystemTime>>);

impl Deaths {
    pub fn latest(node: &Node) -> Option<SystemTime> {
        *node.extension::<Self>()?.0.lock().ok()?
    }
}

#[derive(Serialize, Deserialize)]
pub struct Unused;
protocol!(Unused = "scale.deaths/1");

impl Extension for Deaths {
    type Msg = Unused;
    type Status = ();

    fn right(_: &Unused) -> Option<Verb> {
        None
    }

    async fn handle(&self, _: NodeId, _: Unused) {}

    async fn status(&self) {}

    fn node_died(&self, _: NodeId) {
        if let Ok(mut latest) = self.0.lock() {
            *latest = Some(SystemTime::now());
        }
    }
}
