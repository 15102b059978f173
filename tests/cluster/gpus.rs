//! Actors on GPUs: on those of this machine, if it has any, and on two that are emulated.

use std::process::Command;

use mobula::actors::demand::DeviceShare;
use mobula::device::{self, Buffer, DeviceError, DeviceRef, Kernel, KernelSpec, Loans, Queue};
use mobula::node::NodeBuilder;
use mobula::placement::Device;
use mobula::prelude::*;
use mobula::process::{self, ChildProcess, Hosted, InProcess, Program};

use crate::crashes::end;
use crate::devices::checks;
use crate::support::{PATIENCE, cluster};

/// How many GPUs there must be, for the tests of `on_each_gpu`.
const EXPECTED: &str = "MOBULA_TEST_GPUS";

/// PX-9.
#[test]
fn a_process_is_told_of_all_its_gpus_by_their_pci_numbers_where_those_are_certain() {
    let told = || tokio::runtime::Runtime::new().unwrap().block_on(told_of_all_gpus());
    emulated_gpus::emulate(&[], || assert_eq!(told(), "0,1 0,1"));
    // The first GPU of the driver is the second by its address.
    emulated_gpus::emulate(&[("CUDA_VISIBLE_DEVICES", "0")], || assert_eq!(told(), "1 1"));
    emulated_gpus::emulate(&[("EMULATED_HOST", "mixed")], || {
        assert_eq!(told(), format!("{} 0,1", emulated_gpus::uuids().join(",")));
    });
}

/// What a process is told if its actor demands all GPUs that a node detects.
async fn told_of_all_gpus() -> String {
    let gpus = process::detect_gpus();
    let offer = |builder: NodeBuilder, vram: &u64| builder.device(Device::whole(*vram));
    let nodes = cluster(1, |_, builder| gpus.iter().fold(builder, offer)).await;
    let (mut output, written) = std::io::pipe().unwrap();
    let mut command = Command::new("sh");
    command.args(["-c", "printf %s \"$CUDA_VISIBLE_DEVICES $MOBULA_GPUS\""]).stdout(written);
    let spec = Runs::spec(command).temporary().needs(Demand::gpu_share(gpus.len() as f32));
    nodes[0].spawn(spec).await.unwrap();
    std::io::read_to_string(&mut output).unwrap()
}

/// Runs a command with its devices while it starts.
struct Runs;

impl Actor for Runs {
    type Args = Command;
    type Msg = ();

    async fn start(command: Command, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        ChildProcess::start(ctx.engine(), command, ctx.share(), ctx.devices())
            .await?
            .wait()
            .await?;
        Ok(Self)
    }

    async fn handle(&mut self, (): (), _: &mut Context<Self>) -> Result<(), Fault> {
        Ok(())
    }
}

#[test]
fn all_of_it_holds_on_emulated_gpus() {
    emulated_gpus::run_tests("gpus::on_each_gpu::", &[(EXPECTED, "2")]);
}

/// Writes where nobody may.
#[allow(unsafe_code)]
const ASTRAY: KernelSpec<f32, 0> = {
    let code = ".version 8.0\n.target sm_70\n.address_size 64\n.visible .entry astray(\n\
        .param .u64 to,\n.param .u32 rows,\n.param .u32 columns\n)\n{\n.reg .b64 %rd<2>;\n\
        mov.u64 %rd1, 64;\nst.global.u64 [%rd1], 0;\nret;\n}\n";
    // SAFETY: there is none, as the test wants it. It is run in a process of its own.
    unsafe { KernelSpec::new("astray", |[], _, _| ()).cuda(code) }
};

/// Has one number on a GPU.
struct Owner {
    queue: Queue,
    matrix: Buffer,
    loans: Loans,
    astray: Kernel<f32, 0>,
}

#[derive(Serialize, Deserialize)]
enum Msg {
    /// Lends the product of `[[x], [1]]` with itself, of which nobody has waited for the end.
    Lend(f32, Reply<DeviceRef>),
    /// The product of another one's matrix with itself, made where it lies.
    Square(DeviceRef, Reply<Vec<f32>>),
    /// The number, and the process.
    Get(Reply<(f32, u32)>),
    /// The GPUs that the process sees, and the number of the actor's own.
    Sees(Reply<(Vec<String>, Option<u32>)>),
    /// Poisons the context.
    Astray,
    Panic,
    Loan(device::LoanMsg),
}
protocol!(Msg = "test.gpu-owner/1");
kind!(Owner = "test.gpu-owner");

impl Actor for Owner {
    type Args = DeviceShare;
    type Msg = Msg;
    const RUN: Run = Run::Thread;

    async fn start(share: DeviceShare, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        let mut queue = match ctx.device() {
            Some(_) => Queue::of(ctx)?,
            None => Queue::new(device::open(&share)?, share.vram_bytes),
        };
        // More than half, so that there is no room for the next one if this is not given back.
        let rows = share.vram_bytes as usize / size_of::<f32>() / 8 * 5;
        let mut matrix = queue.zeros::<f32>([rows, 1])?;
        queue.write(&mut matrix, rows - 1, &[7.0_f32])?;
        let (loans, astray) = (Loans::new(ctx, Msg::Loan)?, queue.kernel(&ASTRAY)?);
        Ok(Self { queue, matrix, loans, astray })
    }

    async fn handle(&mut self, msg: Msg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        let Self { queue, matrix, loans, astray } = self;
        match msg {
            Msg::Lend(x, reply) => {
                let column = queue.upload([2, 1], &[x, 1.0])?;
                reply.send(loans.lend(queue.product(&column, &column)?));
            }
            Msg::Square(theirs, reply) => {
                let square =
                    queue.near(&theirs, |queue, theirs| queue.product(theirs, theirs))??;
                reply.send(queue.read(&square, 0..2)?);
            }
            Msg::Get(reply) => {
                let last = matrix.shape()[0] - 1;
                reply.send((queue.read(matrix, last..last + 1)?[0], std::process::id()));
            }
            Msg::Sees(reply) => {
                let gpus = device::gpus()?.into_iter().map(|gpu| gpu.uuid).collect();
                reply.send((gpus, ctx.device().map(|share| share.ordinal)));
            }
            Msg::Astray => {
                queue.run(astray, [], matrix)?;
                queue.read::<f32>(matrix, 0..1)?;
            }
            Msg::Panic => panic!("as told"),
            Msg::Loan(asked) => loans.answer(asked, queue).await?,
        }
        Ok(())
    }
}

fn owners() -> Program {
    Program::this().args(["--exact", "gpus::is_an_owner_when_started_as_one", "--nocapture"])
}

/// These pass where there is no GPU: they are run again where there is one for certain.
mod on_each_gpu {
    use super::*;

    /// So much of each GPU.
    fn shares(part: impl Fn(u64) -> u64) -> Vec<DeviceShare> {
        let found = device::gpus();
        let gpus = found.as_deref().unwrap_or_default();
        let expected = std::env::var(EXPECTED).ok();
        assert!(expected.is_none_or(|expected| expected == gpus.len().to_string()), "{found:?}");
        let share = |(ordinal, gpu): (u32, &device::Gpu)| {
            let (kind, vram_bytes) = (DeviceKind::Cuda, part(gpu.free_bytes));
            DeviceShare { number: ordinal, kind, ordinal, vram_bytes }
        };
        (0..).zip(gpus).map(share).collect()
    }

    /// DV-1, DV-3.
    #[test]
    fn every_check_holds() {
        for share in shares(|_| checks::VRAM_BYTES) {
            let mut queue = Queue::new(device::open(&share).unwrap(), share.vram_bytes);
            for (name, check) in checks::ALL {
                check(&mut queue).unwrap_or_else(|error| panic!("{name}: {error}"));
            }
        }
    }

    #[test]
    fn what_a_gpu_has_no_room_for_is_refused_and_the_books_agree() {
        for share in shares(|free| free / 4) {
            let free = || device::gpus().unwrap()[share.ordinal as usize].free_bytes;
            let mut queue = Queue::new(device::open(&share).unwrap(), u64::MAX);
            let refused = queue.zeros::<f32>([1 << 30, 1 << 12]).map(drop);
            assert_eq!(refused, Err(DeviceError::Full { asked: 1 << 44 }));
            let before = free();
            let columns = share.vram_bytes as usize / size_of::<f32>();
            let buffer = queue.zeros::<f32>([1, columns]).unwrap();
            assert!(before - free() >= buffer.bytes(), "{} of {before} are free", free());
        }
    }

    /// DV-2.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn memory_is_free_after_every_end_of_its_owner() {
        let node = Node::local();
        for share in shares(|free| free) {
            for round in 0..6 {
                let owner = node.spawn(Owner::spec(share)).await.unwrap();
                assert_eq!(owner.call(Msg::Get).timeout(PATIENCE).await.unwrap().0, 7.0);
                let ended = end(&owner);
                if round % 2 == 0 {
                    owner.kill()
                } else {
                    owner.cast(Msg::Panic).unwrap()
                }
                ended.await;
            }
        }
        node.stop().await;
    }

    /// DV-7.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_matrix_is_used_where_it_lies_once_it_is_done() {
        let node = Node::local();
        // It has its actors on the first one.
        for share in shares(|_| 1 << 20).into_iter().take(1) {
            let spec = || Owner::spec(share).needs(Demand::gpu(0.25).vram(1 << 20));
            let lender = node.spawn(spec()).await.unwrap();
            let user = node.spawn(spec()).await.unwrap();
            for x in [2.0_f32, 3.0] {
                let lent =
                    lender.call(|reply| Msg::Lend(x, reply)).timeout(PATIENCE).await.unwrap();
                let square = user.call(|reply| Msg::Square(lent, reply)).timeout(PATIENCE).await;
                let (x2, x3) = (x * x, x * x * x);
                assert_eq!(square, Ok(vec![x2 * x2 + x2, x3 + x, x3 + x, x2 + 1.0]));
            }
        }
        node.stop().await;
    }

    /// PX-9.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_process_sees_the_gpu_of_its_actor_as_its_first() {
        let shares = shares(|_| 1 << 20);
        let all = device::gpus().unwrap_or_default();
        let nodes = cluster(1, |_, builder| {
            let builder = builder.host_process::<Owner>(owners());
            all.iter().fold(builder, |builder, gpu| builder.device(Device::whole(gpu.vram_bytes)))
        })
        .await;
        let (mut alive, mut seen) = (Vec::new(), Vec::new());
        for share in shares {
            let spec = Owner::spec(share).needs(Demand::gpu(1.0).vram(1 << 20));
            let owner = nodes[0].spawn(spec.process_of(owners()).anywhere()).await.unwrap();
            let (gpus, ordinal) = owner.call(Msg::Sees).timeout(PATIENCE).await.unwrap();
            assert_eq!((gpus.len(), ordinal), (1, Some(0)));
            seen.extend(gpus);
            alive.push(owner);
        }
        seen.sort_unstable();
        let mut all: Vec<_> = all.into_iter().map(|gpu| gpu.uuid).collect();
        all.sort_unstable();
        assert_eq!(seen, all);
        nodes[0].stop().await;
    }

    /// DV-4.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_kernel_that_goes_astray_costs_a_process_and_no_more() {
        let node = Node::local();
        for share in shares(|_| 1 << 20) {
            let spec = Supervisor::spec(Strategy::OneForOne).intensity(3, PATIENCE);
            let owner = Owner::spec(share).process_of(owners());
            let tree = node.supervise(spec.child("owner", owner)).await.unwrap();
            let owner = tree.child::<Msg>("owner").unwrap();
            let mut former = 0;
            for _ in 0..3 {
                let (number, process) = owner.call(Msg::Get).timeout(PATIENCE).await.unwrap();
                assert!(number == 7.0 && process != former);
                former = process;
                let ended = end(&owner);
                owner.cast(Msg::Astray).unwrap();
                let exit = ended.await;
                assert!(matches!(exit, Exit::DeviceLost(_)), "{exit}");
            }
        }
        node.stop().await;
    }
}

/// What this test's program does in a child process.
#[test]
fn is_an_owner_when_started_as_one() {
    process::serve(&[Hosted::of::<Owner>()]);
}
