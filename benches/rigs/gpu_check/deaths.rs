//! Owners of a device that die: by a panic, and by a kill of their process in the middle of their work.
//! What they had is free again, and the next one answers soon.

use std::error::Error;
use std::time::{Duration, Instant};

use mobula::actors::demand::DeviceShare;
use mobula::device::{self, Buffer, Queue};
use mobula::prelude::*;
use mobula::process::{self, Hosted, InProcess};
use rustix::process::{Pid, Signal, kill_process};

use crate::measures::Measured;

const PANICS: u32 = 500;
const KILLS: u32 = 20;
/// Products of matrices with so many rows and columns keep a device busy.
const SIDE: usize = 1_024;
const PRODUCTS: usize = 1_000;
pub const VRAM_BYTES: u64 = 64 << 20;

struct Owner {
    queue: Queue,
    matrix: Buffer,
}

#[derive(Serialize, Deserialize)]
enum OwnerMsg {
    Panic,
    /// Answered when it begins.
    Work(Reply<()>),
    Process(Reply<i32>),
}
protocol!(OwnerMsg = "gpu_check.owner/1");
kind!(Owner = "gpu_check.owner");

impl Actor for Owner {
    type Args = DeviceShare;
    type Msg = OwnerMsg;
    const RUN: Run = Run::Thread;

    async fn start(share: DeviceShare, _: &mut Context<Self>) -> Result<Self, Fault> {
        let mut queue = Queue::new(device::open(&share)?, share.vram_bytes);
        Ok(Self { matrix: queue.upload([SIDE, SIDE], &vec![1.0_f32; SIDE * SIDE])?, queue })
    }

    async fn handle(&mut self, msg: OwnerMsg, _: &mut Context<Self>) -> Result<(), Fault> {
        match msg {
            OwnerMsg::Panic => panic!("as told"),
            OwnerMsg::Process(reply) => reply.send(i32::try_from(std::process::id())?),
            OwnerMsg::Work(begun) => {
                begun.send(());
                for _ in 0..PRODUCTS {
                    self.queue.product(&self.matrix, &self.matrix)?;
                }
            }
        }
        Ok(())
    }
}

/// Is the child, in a process that was started as one.
pub fn serve() {
    process::serve(&[Hosted::of::<Owner>()]);
}

/// `free` says how much of the device nobody uses, where that is known.
pub async fn all(
    share: DeviceShare,
    free: impl Fn() -> Option<u64>,
) -> Result<Vec<Measured>, Box<dyn Error>> {
    let node = Node::local();
    let mut measured = Vec::new();
    // The first one brings what stays with this process.
    panics(&node, share, 1).await?;
    let before = free();
    panics(&node, share, PANICS).await?;
    measured.extend(lost(format!("after {PANICS} owners panicked"), before, free()));
    let before = free();
    let ms = kills(&node, share).await?;
    let what = format!("back after a kill at work, the worst of {KILLS}");
    measured.push(Measured { what, value: ms, unit: "ms", bound: None });
    measured.extend(lost(format!("after {KILLS} processes were killed"), before, free()));
    node.stop().await;
    Ok(measured)
}

fn lost(when: String, before: Option<u64>, after: Option<u64>) -> Option<Measured> {
    let value = before?.saturating_sub(after?) as f64;
    Some(Measured { what: format!("memory lost {when}"), value, unit: "B", bound: None })
}

async fn panics(node: &Node, share: DeviceShare, times: u32) -> Result<(), Box<dyn Error>> {
    for _ in 0..times {
        let owner = node.spawn(Owner::spec(share)).await?;
        let (told, ended) = tokio::sync::oneshot::channel();
        owner.on_down(Box::new(|down| drop(told.send(down))));
        owner.cast(OwnerMsg::Panic)?;
        ended.await?;
    }
    Ok(())
}

/// The longest time from a kill to the next answer, in ms.
async fn kills(node: &Node, share: DeviceShare) -> Result<f64, Box<dyn Error>> {
    let spec = Supervisor::spec(Strategy::OneForOne).intensity(KILLS, Duration::from_secs(3_600));
    let tree = node.supervise(spec.child("owner", Owner::spec(share).process())).await?;
    let owner = tree.child::<OwnerMsg>("owner").ok_or("no owner")?;
    let mut worst = Duration::ZERO;
    for _ in 0..KILLS {
        let number = owner.call(OwnerMsg::Process).timeout(Duration::from_secs(60)).await?;
        owner.call(OwnerMsg::Work).await?;
        kill_process(Pid::from_raw(number).ok_or("no process")?, Signal::KILL)?;
        let clock = Instant::now();
        // What was asked before the node knew is lost.
        while owner.call(OwnerMsg::Process).timeout(Duration::from_secs(60)).await.is_err() {}
        worst = worst.max(clock.elapsed());
    }
    tree.stop(Duration::from_secs(5)).await;
    Ok(worst.as_secs_f64() * 1e3)
}
