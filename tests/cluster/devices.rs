//! Actors that own a share of a device: where they go, and what ends them in a process of their own.

use std::time::Duration;

use bytes::Bytes;
use mobula::device::{Buffer, Cpu, FaultDevice, Faults, Injected, Queue};
use mobula::placement::Device;
use mobula::prelude::*;
use mobula::process::{self, Hosted, InProcess, Program};

#[path = "../../benches/rigs/gpu_check/checks.rs"]
pub mod checks;

use crate::crashes::end;
use crate::puppet::{Make, Msg, Puppet};
use crate::support::{PATIENCE, cluster};

/// DV-1, DV-3.
#[test]
fn every_check_holds_in_main_memory() {
    let mut queue = Queue::new(Box::new(Cpu), checks::VRAM_BYTES);
    for (name, check) in checks::ALL {
        check(&mut queue).unwrap_or_else(|error| panic!("{name}: {error}"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gpu_is_preferred_while_it_has_room_and_needed_where_nothing_else_will_do() {
    // In the order of their numbers; the second node has no GPU.
    let nodes = cluster(3, |i, builder| match i {
        0 => builder,
        1 => builder.host::<Puppet>().device(Device::cpu(80)),
        _ => builder.host::<Puppet>().device(Device::cpu(10)).device(Device::whole(80)),
    })
    .await;
    let number = async |demand: Demand| {
        let spec = Puppet::spec(Make::Plain).needs(demand).anywhere();
        let actor = nodes[0].spawn(spec.placement_timeout(Duration::from_millis(200))).await?;
        Ok::<_, SpawnError>(actor.call(Msg::Device).timeout(PATIENCE).await.unwrap())
    };
    let prefers = || Demand::device(0.25).vram(30).prefer(DeviceKind::Cuda);
    assert_eq!(number(prefers()).await, Ok(Some(1)));
    assert_eq!(number(prefers()).await, Ok(Some(1)));
    assert_eq!(number(prefers()).await, Ok(Some(0)), "there is room in main memory only");
    let refused = number(Demand::gpu(0.25).vram(30)).await.unwrap_err().to_string();
    assert!(refused.contains("needs 30 bytes of device memory"), "{refused}");
}

/// It sums on a device, and breaks it when told.
struct Summer {
    queue: Queue,
    sum: Buffer,
    faults: Faults,
}

#[derive(Serialize, Deserialize)]
enum SumMsg {
    Add(f64, Reply<()>),
    Get(Reply<(f64, u32)>),
    Poison,
    Hang,
}
protocol!(SumMsg = "test.sum/1");
kind!(Summer = "test.summer");

impl Actor for Summer {
    /// Whether its device is poisoned before it starts.
    type Args = bool;
    type Msg = SumMsg;
    const RUN: Run = Run::Thread;

    async fn start(is_poisoned: bool, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        let share = ctx.device().ok_or_else(|| Fault::new("no device"))?;
        let faults = Faults::default();
        if is_poisoned {
            faults.after(0, Injected::Sticky);
        }
        let device = FaultDevice::open(mobula::device::open(&share)?, &faults)?;
        let mut queue = Queue::new(device, share.vram_bytes);
        let sum = ctx.restored::<f64>()?.unwrap_or_default();
        Ok(Self { sum: queue.upload([1, 1], &[sum])?, queue, faults })
    }

    async fn handle(&mut self, msg: SumMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        let sum = self.queue.read::<f64>(&self.sum, 0..1)?[0];
        match msg {
            SumMsg::Add(more, reply) => {
                self.queue.write(&mut self.sum, 0, &[sum + more])?;
                ctx.checkpoint_now();
                reply.send(());
            }
            SumMsg::Get(reply) => reply.send((sum, std::process::id())),
            SumMsg::Poison => self.faults.after(0, Injected::Sticky),
            SumMsg::Hang => self.faults.after(0, Injected::Hang),
        }
        Ok(())
    }

    fn checkpoint(&self) -> Option<Result<Bytes, Fault>> {
        let sum = self.queue.read::<f64>(&self.sum, 0..1);
        Some(sum.map_err(Fault::from).and_then(|sum| Ok(postcard::to_vec(&sum[0])?.into())))
    }
}

/// DV-4: the process goes with its device, and the next one continues from the last state.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_poisoned_device_ends_its_process_and_a_new_one_goes_on() {
    let program = Program::this()
        .args(["--exact", "devices::is_an_owner_when_started_as_one", "--nocapture"])
        .message_timeout(Duration::from_millis(500));
    let needs = Demand::device(0.5).vram(64).memory(256 << 20);
    let summer = Summer::spec(false).needs(needs).process_of(program);
    let node = Node::local();
    let spec = Supervisor::spec(Strategy::OneForOne).intensity(3, PATIENCE);
    let tree = node.supervise(spec.child("summer", summer)).await.unwrap();
    let summer = tree.child::<SumMsg>("summer").unwrap();
    summer.call(|reply| SumMsg::Add(42.0, reply)).await.unwrap();
    // The state leaves after the message in hand, and before the next answer.
    let (_, first) = summer.call(SumMsg::Get).await.unwrap();
    for (way, told) in [(SumMsg::Poison, "lost its device"), (SumMsg::Hang, "did not respond")] {
        let ended = end(&summer);
        summer.cast(way).unwrap();
        // The first to touch the device finds out.
        let _ = summer.call(SumMsg::Get).await.unwrap_err();
        let exit = ended.await;
        assert!(exit.to_string().contains(told), "{exit}");
        let (sum, next) = summer.call(SumMsg::Get).timeout(PATIENCE).await.unwrap();
        assert_eq!(sum, 42.0);
        assert_ne!(first, next);
    }
    node.stop().await;
}

/// DV-4, PX-8: a poisoned context is that of all who share the process, and nobody enters it again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_that_one_actor_loses_is_lost_for_all_in_its_process() {
    let program = || {
        Program::this()
            .args(["--exact", "devices::is_an_owner_when_started_as_one", "--nocapture"])
            .shared("summers")
    };
    let node = Node::local();
    let mut spec = Supervisor::spec(Strategy::OneForOne).intensity(20, PATIENCE);
    let names = ["a", "b", "c"];
    for name in names {
        let summer = Summer::spec(false).needs(Demand::device(0.25).vram(64));
        spec = spec.child(name, summer.process_of(program()));
    }
    let tree = node.supervise(spec).await.unwrap();
    let summers = names.map(|name| tree.child::<SumMsg>(name).unwrap());
    let mut former = 0;
    for round in 1..=3 {
        for summer in &summers {
            summer.call(|reply| SumMsg::Add(1.0, reply)).timeout(PATIENCE).await.unwrap();
            let (sum, shared) = summer.call(SumMsg::Get).timeout(PATIENCE).await.unwrap();
            assert_eq!(sum, f64::from(round));
            assert_ne!(shared, former);
        }
        let pids = summers.each_ref().map(|summer| summer.call(SumMsg::Get).timeout(PATIENCE));
        let pids = futures::future::join_all(pids.map(IntoFuture::into_future)).await;
        former = pids[0].as_ref().unwrap().1;
        assert!(pids.iter().all(|seen| seen.as_ref().unwrap().1 == former), "{pids:?}");
        let ends = summers.each_ref().map(end);
        summers[0].cast(SumMsg::Poison).unwrap();
        // The first to touch the device finds out.
        let _ = summers[0].call(SumMsg::Get).timeout(PATIENCE).await.unwrap_err();
        for exit in futures::future::join_all(ends).await {
            assert!(matches!(exit, Exit::DeviceLost(_)), "{exit}");
        }
    }

    // Also if it is found at the start of another one.
    summers[0].call(SumMsg::Get).timeout(PATIENCE).await.unwrap();
    let ended = end(&summers[0]);
    let late = Summer::spec(true).needs(Demand::device(0.25).vram(64)).process_of(program());
    let error = node.spawn(late).await.unwrap_err().to_string();
    assert!(error.contains("lost its device"), "{error}");
    assert!(matches!(ended.await, Exit::DeviceLost(_)));
    node.stop().await;
}

/// What this test's program does in a child process.
#[test]
fn is_an_owner_when_started_as_one() {
    process::serve(&[Hosted::of::<Summer>()]);
}
