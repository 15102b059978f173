//! The kinds under which process actors are hosted.

use std::marker::PhantomData;
use std::sync::Arc;

use mobula_actors::carrier::BoxFuture;
use mobula_actors::spawner::Hosted;
use mobula_actors::{Engine, Fault, Kind, Protocol, Spec, Wire};

use super::actor::{Process, ProcessArgs};
use super::program::{Prepared, Program, Programs, Source};

/// The suffix of an actor's kind if it runs in a child process.
pub(super) const PROCESS_SUFFIX: &str = "@process";

/// Runs actors in child processes.
///
/// # Examples
///
/// ```standalone_crate
/// # use mobula::prelude::*;
/// use mobula::process::{self, Hosted, InProcess};
/// # #[derive(Serialize, Deserialize)]
/// # enum EchoMsg { Echo(String, Reply<String>) }
/// # protocol!(EchoMsg = "example.echo/1");
/// # struct Echo;
/// # kind!(Echo = "example.echo");
/// # impl Actor for Echo {
/// #     type Args = (); type Msg = EchoMsg;
/// #     async fn start(_: (), _: &mut Context<Self>) -> Result<Self, Fault> { Ok(Echo) }
/// #     async fn handle(&mut self, msg: EchoMsg, _: &mut Context<Self>) -> Result<(), Fault> {
/// #         let EchoMsg::Echo(text, reply) = msg;
/// #         reply.send(text);
/// #         Ok(())
/// #     }
/// # }
///
/// fn main() {
///     process::serve(&[Hosted::of::<Echo>()]);
///     tokio::runtime::Runtime::new().unwrap().block_on(async {
///         let node = Node::local();
///         let echo = node.spawn(Echo::spec(()).process()).await.unwrap();
///         let answer = echo.call(|reply| EchoMsg::Echo("hello".into(), reply)).await;
///         assert_eq!(answer, Ok("hello".into()));
///         node.stop().await;
///     });
/// }
/// ```
pub trait InProcess<A: Kind, R>: Sized {
    /// Runs the actor in a child process of this program, whose `main` function must begin with
    /// [`serve`](super::serve). References to the actor have the same type as usual.
    #[must_use]
    fn process(self) -> Spec<Process<A::Msg, A::Args>, R> {
        self.process_of(Program::this())
    }

    /// Runs the actor in a child process of `program`, which must serve its kind.
    #[must_use]
    fn process_of(self, program: Program) -> Spec<Process<A::Msg, A::Args>, R>;
}

impl<A: Kind, R> InProcess<A, R> for Spec<A, R> {
    fn process_of(self, program: Program) -> Spec<Process<A::Msg, A::Args>, R> {
        self.stand_in(|args| ProcessArgs::of(program, args).named(process_kind::<A>()))
    }
}

/// The kind under which nodes host `A` in a child process: its name, followed by `@process`.
#[must_use]
pub fn process_kind<A: Kind>() -> &'static str {
    Joined::<A>::NAME
}

/// Describes a program that is hosted as `name`, whose actors understand `M` and are started with
/// an `A`.
#[must_use]
pub fn hosted<M: Protocol, A: Wire>(name: &'static str) -> Hosted {
    Hosted::named::<Process<M, A>>(name, move |args| args.named(name))
}

/// Hosts `program` under a name on the node of `engine`.
pub fn host(engine: &Engine, name: &'static str, program: Program) {
    engine.attached::<Programs>().host(name, Source::Fixed(Arc::new(program)));
}

/// Hosts the programs that `prepare` makes from the arguments of each actor.
pub fn host_with<A: Wire>(
    engine: &Engine,
    name: &'static str,
    prepare: impl Fn(&Engine, &A) -> BoxFuture<'static, Result<Prepared, Fault>> + Send + Sync + 'static,
) {
    let source =
        Source::Made(Arc::new(move |engine, args| Some(prepare(engine, args.downcast_ref()?))));
    engine.attached::<Programs>().host(name, source);
}

/// The longest name of a kind, as gossip has it.
const KIND_BYTES_MAX: usize = 256;

struct Joined<A>(PhantomData<A>);

impl<A: Kind> Joined<A> {
    const BYTES: [u8; KIND_BYTES_MAX] = join(A::NAME.as_bytes(), PROCESS_SUFFIX.as_bytes());
    const NAME: &'static str = {
        let (name, _) = Self::BYTES.split_at(A::NAME.len() + PROCESS_SUFFIX.len());
        match std::str::from_utf8(name) {
            Ok(name) => name,
            Err(_) => panic!("two texts are a text"),
        }
    };
}

const fn join(first: &[u8], second: &[u8]) -> [u8; KIND_BYTES_MAX] {
    let mut joined = [0; KIND_BYTES_MAX];
    let mut at = 0;
    while at < first.len() + second.len() {
        joined[at] = if at < first.len() { first[at] } else { second[at - first.len()] };
        at += 1;
    }
    joined
}
