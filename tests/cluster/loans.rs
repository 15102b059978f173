//! Matrices that stay with their owners, and handles to them elsewhere.

use futures::future::join_all;
use mobula::device::{
    Buffer, Cpu, DeviceError, DeviceRef, LoanError, LoanMsg, Loans, Queue, all_reduce, broadcast,
};
use mobula::node::NodeBuilder;
use mobula::placement::Device;
use mobula::prelude::*;
use mobula::process::{self, Hosted, InProcess, Process, Program};
use tokio::sync::oneshot;

use crate::support::{PATIENCE, cluster};

const VRAM_BYTES: u64 = 4 << 20;

/// Lends what it is told to, and holds a handle to what others have.
struct Owner {
    queue: Queue,
    loans: Option<Loans>,
    held: Option<DeviceRef>,
}

#[derive(Serialize, Deserialize)]
enum Msg {
    /// Lends a matrix with two columns.
    Lend(Vec<f32>, Reply<DeviceRef>),
    /// Holds that and no other, and says whether it has lent it itself.
    Hold(Option<DeviceRef>, Reply<bool>),
    /// Holds what another owner lends to it.
    Borrow(ActorRef<Self>, Reply<()>),
    /// What it holds.
    Read(Reply<Vec<f32>>),
    /// What it holds, from where it lies.
    Near(Reply<Result<Vec<f32>, LoanError>>),
    /// Bytes in use on its device.
    Used(Reply<u64>),
    Fail,
    Loan(LoanMsg),
}
protocol!(Msg = "test.owner/1");
kind!(Owner = "test.owner");

impl Actor for Owner {
    /// Whether it lends anything.
    type Args = bool;
    type Msg = Msg;
    const RUN: Run = Run::Thread;

    async fn start(lends: bool, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        let loans = if lends { Some(Loans::new(ctx, Msg::Loan)?) } else { None };
        Ok(Self { queue: Queue::of(ctx)?, loans, held: None })
    }

    async fn handle(&mut self, msg: Msg, _: &mut Context<Self>) -> Result<(), Fault> {
        let Self { queue, loans, held } = self;
        match msg {
            Msg::Lend(values, reply) => {
                let loans = loans.as_mut().unwrap();
                let handle = loans.lend(queue.upload([values.len() / 2, 2], &values)?);
                // Its owner has it without asking.
                let matrix = loans.get(&handle).unwrap();
                assert_eq!(queue.read::<f32>(&matrix, 0..values.len() / 2)?, values);
                reply.send(handle);
            }
            Msg::Hold(handle, reply) => {
                let own = |handle| loans.as_ref().is_some_and(|loans| loans.get(handle).is_some());
                reply.send(handle.as_ref().is_some_and(own));
                *held = handle;
            }
            Msg::Borrow(owner, reply) => {
                *held = Some(lend(&owner, &[5.0, 6.0]).await);
                reply.send(());
            }
            Msg::Read(reply) => match held {
                Some(held) => reply.send(held.read().await?),
                None => drop(reply),
            },
            Msg::Near(reply) => {
                let held = held.as_ref().unwrap();
                let read = |queue: &mut Queue, matrix: &Buffer| queue.read(matrix, 0..1);
                reply.send(match queue.near(held, read) {
                    Ok(values) => Ok(values?),
                    Err(why) => Err(why),
                });
            }
            Msg::Used(reply) => reply.send(queue.memory().0),
            Msg::Fail => return Err(Fault::new("as told")),
            Msg::Loan(asked) => loans.as_mut().unwrap().answer(asked, queue).await?,
        }
        Ok(())
    }
}

fn owner() -> Spec<Owner> {
    Owner::spec(true).needs(Demand::device(0.1).vram(VRAM_BYTES))
}

/// The same in a process.
fn apart() -> Spec<Process<Msg, bool>> {
    let args = ["--exact", "loans::is_an_owner_when_started_as_one", "--nocapture"];
    owner().process_of(Program::this().args(args))
}

/// Nodes that can have two owners each, but for the first.
async fn nodes(count: usize) -> Vec<Node> {
    cluster(count, |i, builder| match i {
        0 => builder,
        _ => builder.host::<Owner>().device(Device::cpu(2 * VRAM_BYTES)),
    })
    .await
}

async fn lend(owner: &ActorRef<Msg>, values: &[f32]) -> DeviceRef {
    owner.call(|reply| Msg::Lend(values.to_vec(), reply)).timeout(PATIENCE).await.unwrap()
}

async fn hold(holder: &ActorRef<Msg>, handle: Option<&DeviceRef>) -> bool {
    holder.call(|done| Msg::Hold(handle.cloned(), done)).timeout(PATIENCE).await.unwrap()
}

async fn used(owner: &ActorRef<Msg>) -> u64 {
    owner.call(Msg::Used).timeout(PATIENCE).await.unwrap()
}

/// Waits until nothing of an owner's device is in use.
async fn all_free(owner: &ActorRef<Msg>) {
    let freed = async {
        let mut interval = tokio::time::interval(std::time::Duration::from_millis(5));
        while used(owner).await > 0 {
            interval.tick().await;
        }
    };
    assert!(tokio::time::timeout(PATIENCE, freed).await.is_ok(), "it is never free");
}

/// Returns when the present run of an owner, which `ending` ends, is over.
async fn ended(owner: &ActorRef<Msg>, ending: impl FnOnce()) {
    let (told, down) = oneshot::channel();
    owner.on_down(Box::new(|down| drop(told.send(down))));
    ending();
    tokio::time::timeout(PATIENCE, down).await.expect("it does not end").unwrap();
}

/// DV-5.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_matrix_is_read_from_other_nodes_and_free_when_the_last_that_holds_it_dies() {
    let mut nodes = nodes(3).await;
    let on = |node: &Node| owner().on(node.id().unwrap());
    let owner = nodes[0].spawn(on(&nodes[1])).await.unwrap();
    let holder = nodes[0].spawn(on(&nodes[2])).await.unwrap();
    // More than lies in one message.
    let values: Vec<f32> = (0..60_000).map(|at| at as f32 / 7.0).collect();
    let matrix = lend(&owner, &values).await;
    assert_eq!(
        (matrix.shape(), matrix.read::<f32>().await.unwrap()),
        ([30_000, 2], values.clone())
    );
    let two = matrix.slice(10..20).unwrap().slice(1..3).unwrap();
    assert_eq!(two.read::<f32>().await.unwrap(), values[22..26]);
    let mut mine = Queue::new(Box::new(Cpu), VRAM_BYTES);
    let copy = two.copy_to(&mut mine).await.unwrap();
    assert_eq!(mine.read::<f32>(&copy, 0..2).unwrap(), values[22..26]);

    assert_eq!(two.slice(1..3).unwrap_err(), DeviceError::Row { row: 2, rows: 2 });
    let other = matrix.read::<f64>().await.unwrap_err();
    assert!(matches!(other, LoanError::Device(DeviceError::DType { .. })), "{other}");
    let mut narrow = Queue::new(Box::new(Cpu), 15);
    let full = two.copy_to(&mut narrow).await.unwrap_err();
    assert!(matches!(full, LoanError::Device(DeviceError::OutOfMemory { .. })), "{full}");

    drop(matrix);
    assert_eq!(used(&owner).await, 240_000, "a part keeps the whole");
    drop(two);
    all_free(&owner).await;

    holder.call(|done| Msg::Borrow(owner.clone(), done)).timeout(PATIENCE).await.unwrap();
    assert_eq!(holder.call(Msg::Read).timeout(PATIENCE).await, Ok(vec![5.0, 6.0]));
    assert_eq!(used(&owner).await, 8);
    drop(nodes.pop());
    all_free(&owner).await;

    let matrix = lend(&owner, &[1.0, 2.0]).await;
    drop(matrix.clone());
    assert_eq!(matrix.read::<f32>().await, Ok(vec![1.0, 2.0]));
    ended(&owner, || owner.kill()).await;
    assert_eq!(matrix.read::<f32>().await, Err(LoanError::Stale));
}

/// DV-5, PX-7: also if there is a next run, which has lent something under the same number.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handle_of_an_earlier_run_is_refused() {
    let node = Node::local();
    let spec = || Supervisor::spec(Strategy::OneForOne);
    for spec in [spec().child("owner", owner()), spec().child("owner", apart())] {
        let tree = node.supervise(spec).await.unwrap();
        let owner = tree.child::<Msg>("owner").unwrap();
        let old = lend(&owner, &[1.0, 2.0]).await;
        ended(&owner, || owner.cast(Msg::Fail).unwrap()).await;
        let new = lend(&owner, &[3.0, 4.0]).await;
        assert_eq!(old.read::<f32>().await, Err(LoanError::Stale));
        drop(old);
        assert_eq!(new.read::<f32>().await, Ok(vec![3.0, 4.0]));
        drop(new);
        all_free(&owner).await;
    }
    node.stop().await;
}

/// DV-6: the order matters, and it is that of the parts, wherever they are.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gang_sums_to_the_bits_of_one_thread() {
    /// More than goes through a gang at once.
    const ELEMENTS: usize = 200_000;
    let nodes = nodes(4).await;
    let members = vec![owner().anywhere(), owner().anywhere(), owner().anywhere()];
    let members = nodes[0].spawn_gang(Layout::StrictSpread, members).await.unwrap();
    let value = |rank: usize, at: usize| match rank {
        0 => 1e8 + at as f32,
        1 => 1.0 / (at as f32 + 3.0),
        _ => -1e8,
    };
    let values = |rank| (0..ELEMENTS).map(|at| value(rank, at)).collect::<Vec<f32>>();
    let parts = join_all((0..3).map(|rank| {
        let member = &members[rank];
        async move { lend(member, &values(rank)).await }
    }));
    let mut parts = parts.await;
    let bits = |values: Vec<f32>| values.into_iter().map(f32::to_bits).collect::<Vec<u32>>();
    let sum = |order: [usize; 3]| {
        let sum = |at| value(order[0], at) + value(order[1], at) + value(order[2], at);
        bits((0..ELEMENTS).map(sum).collect())
    };
    assert_ne!(sum([0, 1, 2]), sum([0, 2, 1]));
    all_reduce(&parts).await.unwrap();
    for part in &parts {
        assert_eq!(bits(part.read().await.unwrap()), sum([0, 1, 2]));
    }

    let new = lend(&members[1], &[7.0, 8.0]).await;
    let firsts: Vec<_> = parts.iter().map(|part| part.slice(0..1).unwrap()).collect();
    broadcast(&new, &firsts).await.unwrap();
    for part in &parts {
        assert_eq!(part.slice(0..1).unwrap().read::<f32>().await, Ok(vec![7.0, 8.0]));
    }
    parts.push(new);
    let uneven = all_reduce(&parts).await.unwrap_err();
    assert!(matches!(uneven, LoanError::Device(DeviceError::Shape { .. })), "{uneven}");
    ended(&members[2], || members[2].kill()).await;
    assert_eq!(all_reduce(&parts[..3]).await, Err(LoanError::Stale));
}

/// DV-5, PX-6, PX-7.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_matrix_in_a_process_is_read_from_its_node_another_process_and_another_node() {
    let roomy =
        |_, builder: NodeBuilder| builder.host::<Owner>().device(Device::cpu(3 * VRAM_BYTES));
    let nodes = cluster(2, roomy).await;
    let lender = nodes[0].spawn(apart()).await.unwrap();
    let values: Vec<f32> = (0..60_000).map(|at| at as f32 / 7.0).collect();
    let matrix = lend(&lender, &values).await;
    assert_eq!(matrix.read::<f32>().await.unwrap(), values);
    let two = matrix.slice(10..12).unwrap();
    let mut mine = Queue::new(Box::new(Cpu), VRAM_BYTES);
    let copy = two.copy_to(&mut mine).await.unwrap();
    assert_eq!(mine.read::<f32>(&copy, 0..2).unwrap(), values[20..24]);
    assert!(hold(&lender, Some(&two)).await, "its owner knows it again");
    assert!(!hold(&lender, None).await);

    broadcast(&matrix.slice(0..2).unwrap(), std::slice::from_ref(&two)).await.unwrap();
    let other = nodes[0].spawn(apart()).await.unwrap();
    let far = nodes[0].spawn(owner().on(nodes[1].id().unwrap())).await.unwrap();
    for holder in [&other, &far] {
        assert!(!hold(holder, Some(&two)).await);
        assert_eq!(holder.call(Msg::Read).timeout(PATIENCE).await, Ok(values[..4].to_vec()));
    }
    drop((matrix, two));
    assert_eq!(used(&lender).await, 240_000, "both hold a part");
    for holder in [other, far] {
        ended(&holder, || holder.kill()).await;
    }
    all_free(&lender).await;
}

/// DV-7: by actors of the same node, and of the same process.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_matrix_is_used_where_it_lies() {
    let args = ["--exact", "loans::is_an_owner_when_started_as_one", "--nocapture"];
    let shared = || owner().process_of(Program::this().args(args).shared("owners"));
    let node = Node::local();
    let (one, other) = (node.spawn(owner()).await.unwrap(), node.spawn(owner()).await.unwrap());
    let (sibling, twin) =
        (node.spawn(shared()).await.unwrap(), node.spawn(shared()).await.unwrap());
    for (lender, near) in [(&one, &other), (&sibling, &twin)] {
        let matrix = lend(lender, &[1.0, 2.0]).await;
        for holder in [&one, &other, &sibling, &twin] {
            hold(holder, Some(&matrix)).await;
            let is_near = holder == lender || holder == near;
            let expected = if is_near { Ok(vec![1.0, 2.0]) } else { Err(LoanError::Elsewhere) };
            assert_eq!(holder.call(Msg::Near).timeout(PATIENCE).await, Ok(expected));
            hold(holder, None).await;
        }
        drop(matrix);
        all_free(lender).await;
    }
    node.stop().await;
}

/// What this test's program does in a child process.
#[test]
fn is_an_owner_when_started_as_one() {
    process::serve(&[Hosted::of::<Owner>()]);
}
