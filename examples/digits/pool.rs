//! Processes that classify, under a supervisor, and who kills them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use mobula::machine::Rng;
use mobula::prelude::*;
use mobula::process::Program;
use mobula::supervision::Event;
use rustix::process::{Pid, Signal, kill_process};

use crate::failure::Failure;
use crate::messages::{ClassifierMsg, Lesson};

/// The longest time between two kills.
const LULL_MS: u64 = 500;
/// How long a process that was killed may need to answer again.
const BACK_WITHIN: Duration = Duration::from_secs(60);

pub struct Pool {
    pub classifiers: Vec<ActorRef<ClassifierMsg>>,
    tree: Tree,
    restarts: Arc<AtomicU64>,
}

impl Pool {
    pub async fn start(
        node: &Node,
        program: &Program,
        lesson: &Lesson,
        processes: u8,
        kills: u16,
    ) -> Result<Self, Failure> {
        let restarts = Arc::new(AtomicU64::new(0));
        let counted = restarts.clone();
        let count = move |event: &Event| {
            if matches!(event, Event::Started { epoch, .. } if *epoch > Epoch(1)) {
                counted.fetch_add(1, Ordering::Relaxed);
            }
        };
        let mut spec = Supervisor::spec(Strategy::OneForOne)
            .intensity(kills.into(), Duration::from_secs(24 * 60 * 60))
            .on_event(Arc::new(count));
        let names: Vec<_> = (1..=processes).map(|number| format!("classifier {number}")).collect();
        for name in &names {
            let classifier = program.clone().spec::<ClassifierMsg, _>(lesson.model.clone());
            spec = spec.child(name, classifier);
        }
        let tree = node.supervise(spec).await?;
        let classifiers = names.iter().filter_map(|name| tree.child(name)).collect();
        Ok(Self { classifiers, tree, restarts })
    }

    /// Waits until every process answers, and says how often one was started again.
    pub async fn settled(&self) -> Result<u64, Failure> {
        for classifier in &self.classifiers {
            classifier.call(ClassifierMsg::Process).timeout(BACK_WITHIN).await?;
        }
        Ok(self.restarts.load(Ordering::Relaxed))
    }

    pub async fn stop(self) {
        self.tree.stop(BACK_WITHIN).await;
    }
}

/// Kills one process after the other, whatever it is at.
pub async fn kill(
    classifiers: Vec<ActorRef<ClassifierMsg>>,
    kills: u16,
    mut random: Rng,
) -> Result<(), Failure> {
    for _ in 0..kills {
        tokio::time::sleep(Duration::from_millis(random.next_u64() % LULL_MS)).await;
        let victim = random.next_u64() as usize % classifiers.len();
        let process = classifiers[victim].call(ClassifierMsg::Process).timeout(BACK_WITHIN).await?;
        let process = Pid::from_raw(process).ok_or(Failure::Process)?;
        // An error says that it has just ended by itself.
        let _ = kill_process(process, Signal::KILL);
    }
    Ok(())
}
