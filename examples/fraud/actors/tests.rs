use mobula::placement::Device;

use super::*;
use crate::domain::halves::{owner, trader};
use crate::domain::model::VRAM_BYTES;
use crate::harness::oracle;

fn input(events: u64) -> Arc<Input> {
    Arc::new(Input::generated(7, events, 1).unwrap())
}

#[tokio::test]
async fn the_source_answers_from_wherever_it_is_asked() {
    let (node, input) = (Node::local(), input(100));
    let source = node.spawn(Source::spec((input.clone(), None, 3))).await.unwrap();
    source.run_until(100).await.unwrap();
    let is_its = |half: &u64| owner(trader(&input.event(half / 2).unwrap(), *half), 3) == 1;
    for from in [50, 0, 120, 120] {
        let halves = source.halves(1, from).await.unwrap();
        assert!(halves.iter().map(|(half, _)| *half).eq((from..200).filter(is_its)), "{from}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_result_is_the_oracles_although_a_partition_and_the_scorer_restart_together() {
    let node = Node::builder().device(Device::cpu(VRAM_BYTES)).host::<Partition>().host::<Scorer>();
    let (node, input) = (node.start().await.unwrap(), input(5_001));
    let supervisor = Supervisor::spec(Strategy::OneForOne).intensity(2, Duration::from_secs(60));
    let tree = node.supervise(supervisor).await.unwrap();
    let (partition_needs, scorer_needs) = (Demand::cpu(0.1), Demand::device(0.25).vram(VRAM_BYTES));
    let plan =
        Plan { input: input.clone(), rate: None, partitions: 2, partition_needs, scorer_needs };
    let Actors { source, partitions, scorer, sink } = start(&tree, plan).await.unwrap();
    source.run_until(3_008).await.unwrap();
    mobula::testing::eventually(async || source.figures().await.unwrap().counted == 3_008).await;
    partitions[0].kill();
    scorer.kill();
    source.run_until(u64::MAX).await.unwrap();
    let counted = sink.result().timeout(Duration::from_secs(60)).await.unwrap();
    assert_eq!((counted.events, counted.digest), (5_001, oracle::run(&input).digest));
    assert!(source.figures().await.unwrap().replayed > 0);
    node.stop().await;
}
