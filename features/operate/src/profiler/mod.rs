//! Records where one actor spends its CPU time.
//!
//! The whole process is sampled. The engine runs the turns of the target below a stack frame with a
//! known name, and only samples with that frame are kept.

mod call_tree;
mod symbol;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use mobula_actors::SpawnBoxed;
use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::protocol;
use mobula_net::Verb;
use mobula_node::Extension;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use crate::report::{Frame, PROFILE_DURATION, Recording, now_us};
use call_tree::CallTree;
use symbol::function_name;

/// A prime, so that the samples do not coincide with periodic work.
const SAMPLES_PER_S: i32 = 199;
/// Walking the stack can deadlock if the signal has interrupted one of these libraries.
const UNSAMPLED: [&str; 6] = ["libc.so", "libc-", "libgcc", "libpthread", "ld-linux", "vdso"];
const RECORDINGS_MAX: usize = 8;

/// The latest recording of each of a few actors, the newest first.
#[derive(Default)]
pub(crate) struct Profiler(Mutex<VecDeque<(ActorId, Recording)>>);

/// The actor that is being profiled. Every turn of every actor reads it.
#[derive(Default)]
pub(crate) struct Target {
    origin: AtomicU64,
    /// No actor of a user has the number 0.
    number: AtomicU64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ProfilerMsg;
protocol!(ProfilerMsg = "mobula.profiler/1", cold);

impl Profiler {
    /// Returns a profile that is newer than `after_us`, or begins one unless another is in progress.
    pub(crate) fn request(
        self: Arc<Self>,
        actor: ActorId,
        after_us: u64,
        target: Arc<Target>,
    ) -> Recording {
        let mut recordings = self.0.lock();
        if let Some((_, known @ Recording::Finished { unix_us, .. })) =
            recordings.iter().find(|(id, _)| *id == actor)
            && *unix_us > after_us
        {
            return known.clone();
        }
        if !matches!(recordings.front(), Some((_, Recording::InProgress))) {
            recordings.retain(|(id, _)| *id != actor);
            recordings.push_front((actor, Recording::InProgress));
            recordings.truncate(RECORDINGS_MAX);
            Handle::current().spawn_boxed(self.clone().record(actor, target));
        }
        Recording::InProgress
    }

    async fn record(self: Arc<Self>, actor: ActorId, target: Arc<Target>) {
        let frames = match tokio::task::spawn_blocking(move || sample(actor, &target)).await {
            Ok(frames) => frames.map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        if let Some((_, recording)) = self.0.lock().front_mut() {
            *recording = Recording::Finished { unix_us: now_us(), frames };
        }
    }
}

impl Target {
    pub(crate) fn is(&self, actor: ActorId) -> bool {
        self.number.load(Relaxed) == actor.number && self.origin.load(Relaxed) == actor.origin
    }
}

impl Extension for Profiler {
    type Msg = ProfilerMsg;
    type Status = ();

    fn right(_: &ProfilerMsg) -> Option<Verb> {
        None
    }

    async fn handle(&self, _: NodeId, _: ProfilerMsg) {}

    async fn status(&self) {}
}

fn sample(actor: ActorId, target: &Target) -> pprof::Result<Vec<Frame>> {
    let sampler = pprof::ProfilerGuardBuilder::default()
        .frequency(SAMPLES_PER_S)
        .blocklist(&UNSAMPLED)
        .build()?;
    target.origin.store(actor.origin, Relaxed);
    target.number.store(actor.number, Relaxed);
    std::thread::sleep(PROFILE_DURATION);
    target.number.store(0, Relaxed);
    let mut tree = CallTree::default();
    for (stack, samples) in sampler.report().build()?.data {
        // The sampler merges stacks that differ only in inlined functions, so these functions are left out.
        let functions = stack.frames.iter().rev().filter_map(|inlined| inlined.last());
        let names =
            functions.map(|symbol| function_name(&symbol.name(), symbol.filename.as_deref()));
        tree.add(&names.collect::<Vec<_>>(), samples as u32);
    }
    Ok(tree.frames())
}
