//! The trees whose root runs on this node, in the order of their starts.

use mobula_actors::Engine;
use mobula_supervision::Tree;
use parking_lot::Mutex;

/// Trees that have ended stay in the list until it would have to grow.
#[derive(Default)]
pub(crate) struct LocalTrees(Mutex<Vec<Tree>>);

impl LocalTrees {
    pub(crate) fn add(&self, tree: Tree, engine: &Engine) {
        let mut trees = self.0.lock();
        if trees.len() == trees.capacity() {
            trees.retain(|tree| engine.inspect(tree.actor()).is_some());
        }
        trees.push(tree);
    }

    #[cfg(feature = "net")]
    pub(crate) fn all(&self) -> Vec<Tree> {
        self.0.lock().clone()
    }

    #[cfg(feature = "net")]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    pub(crate) fn take(&self) -> Vec<Tree> {
        std::mem::take(&mut self.0.lock())
    }
}
