//! Drains of actors, trees and nodes, and the messages that are never handled.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use mobula::prelude::*;
use mobula::testing::{Cluster, in_time};

use super::PATIENCE;

type Log = Arc<Mutex<Vec<String>>>;

#[derive(Serialize, Deserialize)]
enum WriterMsg {
    Write(u32),
    /// Writes the number when a pipe has ended.
    Later(u32),
    /// Monitors and links both actors, and undoes that for the first.
    Watch(ActorRef<Self>, ActorRef<Self>, Reply<()>),
}
protocol!(WriterMsg = "test.writer/1");

struct Writer(Log);

impl Actor for Writer {
    type Args = Log;
    type Msg = WriterMsg;

    async fn start(log: Log, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self(log))
    }

    async fn handle(&mut self, msg: WriterMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match msg {
            WriterMsg::Write(number) => {
                tokio::time::sleep(Duration::from_millis(1)).await;
                self.0.lock().unwrap().push(number.to_string());
            }
            WriterMsg::Later(number) => {
                ctx.pipe(tokio::time::sleep(Duration::from_millis(300)), move |()| {
                    WriterMsg::Write(number)
                });
            }
            WriterMsg::Watch(undone, kept, reply) => {
                ctx.monitor(&undone, |_| WriterMsg::Write(1));
                ctx.monitor(&kept, |_| WriterMsg::Write(2));
                ctx.link(&undone);
                ctx.demonitor(&undone);
                ctx.unlink(&undone);
                reply.send(());
            }
        }
        Ok(())
    }

    async fn stop(self, _: &Exit) {
        self.0.lock().unwrap().push("stopped".into());
    }
}

fn give_work(writer: &ActorRef<WriterMsg>) {
    (0..50).for_each(|number| writer.cast(WriterMsg::Write(number)).unwrap());
    writer.cast(WriterMsg::Later(50)).unwrap();
}

fn assert_all_done(log: &Log) {
    let expected = (0..=50).map(|number| number.to_string()).chain(["stopped".into()]);
    assert_eq!(*log.lock().unwrap(), Vec::from_iter(expected));
}

/// DP-3.
#[tokio::test]
async fn an_actor_a_tree_and_a_node_are_drained_of_their_messages_and_pipes() {
    let (node, logs) = (Node::local(), [(); 4].map(|()| Log::default()));
    let supervise = async |log: &Log| {
        let tree = Supervisor::spec(Strategy::OneForOne).child("writer", Writer::spec(log.clone()));
        let tree = node.supervise(tree).await.unwrap();
        give_work(&tree.child("writer").unwrap());
        tree
    };
    let alone = node.spawn(Writer::spec(logs[0].clone())).await.unwrap();
    give_work(&alone);
    in_time(alone.drain()).await;
    assert_all_done(&logs[0]);
    assert_eq!(alone.cast(WriterMsg::Write(0)).unwrap_err().why, Why::Stopped);

    supervise(&logs[1]).await.drain(PATIENCE).await;
    assert_all_done(&logs[1]);

    supervise(&logs[2]).await;
    give_work(&node.spawn(Writer::spec(logs[3].clone())).await.unwrap());
    node.shut_down(PATIENCE).await;
    logs[2..].iter().for_each(assert_all_done);
    assert_eq!(mobula::extension::engine(&node).dead_letters_count(), 0);
}

/// DL-1.
#[tokio::test]
async fn messages_that_a_stop_drops_are_counted_published_and_shown() {
    let node = Cluster::new().member().start().await.unwrap();
    let (mut letters, writer) =
        (node.dead_letters(), node.spawn(Writer::spec(Log::default())).await.unwrap());
    give_work(&writer);
    writer.stop();
    let letter = in_time(letters.next()).await.unwrap();
    assert_eq!((letter.actor, letter.messages, letter.why), (writer.id(), 51, Why::Stopped));
    assert_eq!(mobula::extension::engine(&node).dead_letters_count(), 51);
    let tables = node.extension_tables().await;
    assert_eq!((&*tables[0].title, &tables[0].rows[0][1]), ("Dead letters", &51_u64.into()));
}

#[derive(Serialize, Deserialize)]
enum NewerMsg {
    Erase,
}
protocol!(NewerMsg = "test.writer/1");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_send_that_the_other_node_refuses_is_a_dead_letter_on_both() {
    let nodes = Cluster::new().start(2, |_, node| node).await;
    let writer = nodes[1].spawn(Writer::spec(Log::default())).await.unwrap();
    nodes[1].register("writer", &writer).await.unwrap();
    let (mut here, mut there) = (nodes[0].dead_letters(), nodes[1].dead_letters());
    nodes[0].lookup("writer").await.unwrap().send(NewerMsg::Erase).await.unwrap();
    for (letters, refused_by) in [(&mut here, nodes[1].id()), (&mut there, None)] {
        let letter = in_time(letters.next()).await.unwrap();
        assert_eq!((letter.actor, letter.refused_by), (writer.id(), refused_by));
        assert!(letter.why.to_string().contains("Erase"), "{letter}");
    }
}

#[tokio::test]
async fn a_monitor_and_a_link_that_were_undone_have_no_effect() {
    let (node, log) = (Node::local(), Log::default());
    let spawn = async |log: &Log| node.spawn(Writer::spec(log.clone())).await.unwrap();
    let (watcher, undone, kept) =
        (spawn(&log).await, spawn(&Log::default()).await, spawn(&Log::default()).await);
    watcher.call(|reply| WriterMsg::Watch(undone.clone(), kept.clone(), reply)).await.unwrap();
    undone.kill();
    kept.kill();
    mobula::testing::eventually(async || !log.lock().unwrap().is_empty()).await;
    watcher.drain().await;
    assert_eq!(*log.lock().unwrap(), ["2", "stopped"]);
}
