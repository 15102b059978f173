//! Programs that other nodes may run as processes on this node.

use std::fmt;

use mobula_actors::Engine;
use mobula_actors::spawner::Hosted;

impl crate::NodeBuilder {
    /// Hosts one of the kinds of an actor type that stands for several, as programs and tasks do.
    ///
    /// Unstable.
    pub fn host_kind(mut self, kind: Hosted) -> Self {
        self.kinds.push(kind);
        self
    }
}

/// The programs of a node that is being built. Each function hosts one.
#[derive(Default)]
pub(crate) struct Programs(Vec<Box<dyn FnOnce(&Engine) + Send + Sync>>);

impl Programs {
    /// Makes the programs available to the actors of the node.
    pub(crate) fn attach(&mut self, engine: &Engine) {
        self.0.drain(..).for_each(|host| host(engine));
    }
}

impl fmt::Debug for Programs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Programs").field(&self.0.len()).finish()
    }
}

#[cfg(feature = "process")]
mod hosting {
    use mobula_actors::{Fault, Kind, Protocol, Wire};

    use crate::{Node, NodeBuilder};
    use mobula_resources::process::{self, Prepared, Program};

    impl NodeBuilder {
        /// Allows other nodes to start processes of `program` here, as actors that handle `M` and
        /// are started with an `A`. Other nodes request the program by name and never send a path
        /// or code: `Process::<DigitsMsg>::hosted("digits", ()).anywhere()`.
        pub fn host_program<M: Protocol, A: Wire>(
            mut self,
            name: &'static str,
            program: Program,
        ) -> Self {
            self.kinds.push(process::hosted::<M, A>(name));
            self.programs.0.push(Box::new(move |engine| process::host(engine, name, program)));
            self
        }

        /// Like [`host_program`](Self::host_program), but `prepare` makes the program from the
        /// arguments of each actor, for example after it has fetched files. The process itself gets
        /// no arguments. An error of `prepare` fails the start of the actor.
        pub fn host_program_with<M: Protocol, A: Wire + Clone, F>(
            mut self,
            name: &'static str,
            prepare: impl Fn(Node, A) -> F + Send + Sync + 'static,
        ) -> Self
        where
            F: Future<Output = Result<Prepared, Fault>> + Send + 'static,
        {
            self.kinds.push(process::hosted::<M, A>(name));
            self.programs.0.push(Box::new(move |engine| {
                process::host_with(engine, name, move |engine, args: &A| {
                    let preparing = Node::of_engine(engine).map(|node| prepare(node, args.clone()));
                    Box::pin(async move { preparing?.await })
                });
            }));
            self
        }

        /// Allows other nodes to start actors of this kind here, each in its own process of
        /// `program`, which must serve the kind; this is usually [`Program::this`]. Other nodes
        /// request it with `spec.process().anywhere()`.
        pub fn host_process<A: Kind>(self, program: Program) -> Self {
            self.host_program::<A::Msg, A::Args>(process::process_kind::<A>(), program)
        }
    }
}
