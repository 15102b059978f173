//! The same attribute serves actors on other nodes, for keys, in processes and on devices.

use mobula::prelude::*;
use mobula::testing::{Cluster, eventually};

use super::{Account, AccountMethods, every_form_of_method_works};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_form_of_method_works_between_nodes() {
    let nodes = Cluster::new().start(2, |_, node| node.host::<Account>()).await;
    let spec = Spec::from(Account::default()).on(nodes[1].id().unwrap());
    let account = nodes[0].supervised(spec).await.unwrap();
    assert!(nodes[1].inspect(&account).is_some());
    every_form_of_method_works(&account).await;
    assert_eq!(account.balance_of(account.clone()).await, Ok(Ok(1)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_that_are_put_off_move_with_their_actor() {
    let nodes = Cluster::new().start(3, |_, node| node.host::<Account>()).await;
    let here = nodes[0].spawn(Account::default().into()).await.unwrap();
    let account =
        nodes[0].supervised(Spec::from(Account::default()).away_from(&here)).await.unwrap();
    account.pay_when_covered(3).cast().unwrap();
    account.pay_when_covered(4).cast().unwrap();
    assert_eq!(account.deposit(1, "").await, Ok(1));

    let host = nodes[1..].iter().find(|node| node.inspect(&account).is_some()).unwrap();
    host.stop().await;
    account.deposit(8, "").timeout(crate::support::PATIENCE).await.unwrap();
    eventually(async || account.balance().await == Ok(2)).await;
}

#[cfg(feature = "keyed")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_gets_the_key_of_a_keyed_actor() {
    #[derive(Serialize, Deserialize)]
    struct Cart(Vec<String>);

    #[mobula::actor(kind = "test.macro_cart")]
    impl Cart {
        fn new(customer: String) -> Self {
            Self(vec![customer])
        }

        #[stored]
        pub fn add(&mut self, item: String) -> String {
            self.0.push(item);
            self.0.join(" ")
        }
    }

    let nodes = Cluster::new().start(2, |_, node| node.host_keyed::<Cart>()).await;
    let keys = Vec::from_iter((0..8).map(|number| format!("customer{number}")));
    for key in &keys {
        nodes[0].keyed::<Cart>(key).add("tea".into()).send().await.unwrap();
        assert_eq!(
            nodes[0].keyed::<Cart>(key).add("jam".into()).await,
            Ok(format!("{key} tea jam"))
        );
    }
    nodes[1].stop().await;
    for key in &keys {
        let added = nodes[0].keyed::<Cart>(key).add("egg".into()).timeout(crate::support::PATIENCE);
        assert_eq!(added.await, Ok(format!("{key} tea jam egg")));
    }
}

#[cfg(feature = "process")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_form_of_method_works_in_a_child_process() {
    use mobula::process::InProcess;

    let node = Node::local();
    let spec = Spec::from(Account::default()).process_of(crate::processes::hands());
    let account = node.supervised(spec).await.unwrap();
    every_form_of_method_works(&account).await;
    account.deposit(1, "").await.unwrap();
    account.kill();
    assert_eq!(eventually(async || account.balance().await).await, 2);
    node.stop().await;
}

#[cfg(feature = "device")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_can_take_the_device_of_its_actor() {
    use mobula::device::{Buffer, Queue};

    struct Similar {
        queue: Queue,
        table: Buffer,
    }

    #[mobula::actor]
    impl Similar {
        fn new(ctx: &mut Context<Self>) -> Result<Self, Fault> {
            let mut queue = Queue::of(ctx)?;
            let table = queue.upload([2, 2], &[1.0_f32, 0.0, 0.0, 1.0])?;
            Ok(Self { queue, table })
        }

        pub fn nearest(&mut self, row: &[f32]) -> Result<u32, Fault> {
            let query = self.queue.upload([1, 2], row)?;
            Ok(self.queue.top_k(&self.table, &query, 1)?[0][0].row)
        }
    }

    let node = Node::local();
    let spec = Similar::spec(()).needs(Demand::device(0.25).vram(1 << 20)).on_thread();
    let similar = node.supervised(spec).await.unwrap();
    assert_eq!(similar.nearest(&[0.1, 0.9]).await, Ok(Ok(1)));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_waiting_messages_of_a_subscriber_move_with_it() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Reader {
        is_open: bool,
        heard: Vec<u32>,
    }

    #[mobula::actor(kind = "test.reader")]
    impl Reader {
        #[on_start]
        async fn subscribe(&mut self, ctx: &mut Context<Self>) -> Result<(), Fault> {
            Ok(Topic::of(ctx, "numbers")?.subscribe_with(ctx, ReaderMsg::Hear).await?)
        }

        #[subscriber]
        #[when(self.is_open)]
        fn hear(&mut self, number: u32) {
            self.heard.push(number);
        }

        pub fn open(&mut self) -> Vec<u32> {
            self.is_open = true;
            self.heard.clone()
        }
    }

    let nodes = Cluster::new()
        .start(3, |number, node| if number == 0 { node } else { node.host::<Reader>() })
        .await;
    let reader = nodes[0].supervised(Reader::default()).anywhere().await.unwrap();
    let host = nodes.iter().find(|node| node.inspect(&reader).is_some()).unwrap();
    let numbers = nodes[0].topic("numbers").unwrap();
    for number in 0..5_u32 {
        numbers.publish(number).await.unwrap();
    }
    eventually(async || host.inspect(&reader).unwrap().handled == 5).await;
    host.stop().await;
    numbers.publish(5).await.unwrap();
    let has_last = |heard: &Vec<u32>| heard.contains(&5);
    assert_eq!(
        eventually(async || reader.open().await.ok().filter(has_last)).await,
        [0, 1, 2, 3, 4, 5]
    );
}
