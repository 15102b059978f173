//! The part of a node that has its declarations.

use mobula_actors::id::NodeId;
use mobula_actors::{Fault, protocol};
use mobula_command::declared::{ALL_SERVICES, version_label};
use mobula_net::Verb;
use mobula_node::check::{Description, Effect, Finding};
use mobula_node::{Extension, Node, NodeBuilder, WeakNode};
use serde::{Deserialize, Serialize};

use super::actor::DeclaredActor;
use super::{Declaration, handing_over};

/// A node has only 32 labels, so more services than this share one version.
const OWN_VERSIONS_MAX: usize = 6;

struct Declarations {
    services: Vec<Declaration>,
    actors: Vec<DeclaredActor>,
}

#[derive(Serialize, Deserialize)]
struct NoMessage;
protocol!(NoMessage = "mobula.declared/1", cold);

/// Makes a node run these services and actors.
pub(in crate::command) fn add(
    builder: NodeBuilder,
    services: &[Declaration],
    actors: &[DeclaredActor],
) -> NodeBuilder {
    if services.is_empty() && actors.is_empty() {
        return builder;
    }
    let version = |of: &[Declaration]| {
        let fingerprints = of.iter().map(|it| serde_json::json!(it.fingerprint()));
        let fingerprints = serde_json::Value::from_iter(fingerprints);
        blake3::hash(fingerprints.to_string().as_bytes()).to_hex()[..12].to_owned()
    };
    let mut labels = Vec::from_iter(services.iter().map(Declaration::label));
    if services.len() <= OWN_VERSIONS_MAX {
        labels.extend(services.chunks(1).map(|one| version_label(&one[0].name, &version(one))));
    } else {
        labels.push(version_label(ALL_SERVICES, &version(services)));
    }
    labels.extend(actors.iter().map(DeclaredActor::label));
    let builder = labels.into_iter().fold(builder, NodeBuilder::label);
    builder.with(Declarations { services: services.to_vec(), actors: actors.to_vec() })
}

/// Returns the file and the name of each actor that a node declares, as JSON.
#[must_use]
pub fn declared_actors(node: &Node) -> String {
    let declarations = node.extension::<Declarations>();
    let actors = declarations.iter().flat_map(|it| &it.actors);
    serde_json::json!(Vec::from_iter(actors.map(|it| [&it.source, &it.name]))).to_string()
}

impl Extension for Declarations {
    type Msg = NoMessage;
    type Status = ();

    fn right(_: &NoMessage) -> Option<Verb> {
        None
    }

    async fn start(&self, node: &WeakNode) -> Result<(), Fault> {
        let Some(node) = node.upgrade() else { return Ok(()) };
        self.actors.iter().try_for_each(|actor| handing_over::start_actor(&node, actor.clone()))?;
        self.services.iter().try_for_each(|service| handing_over::start(&node, service.clone()))
    }

    async fn handle(&self, _: NodeId, _: NoMessage) {}

    async fn status(&self) {}

    /// Other Python actors keep their code in a deploy.
    async fn findings(&self, _: &Description) -> Vec<Finding> {
        let text = "its methods and the attributes in its checkpoint are not compared with the running ones";
        let unchecked = |actor: &DeclaredActor| {
            Finding::new(Effect::Unchecked, format!("Python actor {}", actor.name), text)
        };
        self.actors.iter().map(unchecked).collect()
    }
}
