//! Actors, their references, and what calls, streams and groups return. The [prelude](crate::prelude) has the most
//! common of these.

/// What the code of [`macro@crate::actor`] calls.
#[doc(hidden)]
pub use mobula_actors::expansion;
pub use mobula_actors::spawner::{IntoSeed, Spawner};
pub use mobula_actors::{
    Actor, ActorRef, Actors, Again, Balance, ByKey, Call, CallAll, CallError, CheckpointError,
    Context, DEADLINE_DEFAULT, DEADLINE_MAX, DeadLetter, DeadLetters, DeviceLost, Down, Engine,
    Exit, Fault, Fill, Group, GroupChange, GroupError, Inspection, Kind, LeastLoaded, Lost,
    Members, MethodCall, MethodCast, NameError, OnPartition, OnRestart, Once, Payload, Protocol,
    Rejected, Reply, ReplyStream, Restart, Retry, RoundRobin, Run, RunState, SendAll, SendItem,
    SendMessage, Settings, Shutdown, SpawnError, Spec, StreamError, StreamSender, Stuck, Timer,
    Unsent, Why, Wire, demand, id, limits, observe, together,
};
