//! Keeps "viewed together" recommendations up to date from a file of page views that grows.
//!
//! ```sh
//! echo '{"visitor": "v1", "item": "tent"}' >> views.jsonl
//! echo '{"visitor": "v1", "item": "stove"}' >> views.jsonl
//! curl localhost:8000/together/item/tent
//! ```

use std::collections::{BTreeMap, VecDeque};

use mobula::durable::{Durable, Journal};
use mobula::prelude::*;
use mobula::serve::Http;
use mobula::streams::{
    DAY, Decayed, MINUTE, Millis, Source, Stream, StreamActor, StreamContext, Streams,
};

const RECENT_ITEMS: usize = 10;
const NEIGHBOURS_MAX: usize = 100;

#[derive(Serialize, Deserialize)]
struct View {
    visitor: String,
    item: String,
}

/// The latest items of a visit, which ends after half an hour without a view.
#[derive(Default, Serialize, Deserialize)]
struct Visit {
    items: VecDeque<String>,
}

impl StreamActor for Visit {
    const KIND: &'static str = "visit";
    const KEEP: Option<Millis> = Some(30 * MINUTE);
    type In = View;
    type Out = (String, String);

    fn handle(&mut self, view: View, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        if self.items.contains(&view.item) {
            return Ok(());
        }
        for earlier in &self.items {
            ctx.emit((earlier.clone(), view.item.clone()));
            ctx.emit((view.item.clone(), earlier.clone()));
        }
        self.items.push_front(view.item);
        self.items.truncate(RECENT_ITEMS);
        Ok(())
    }
}

/// How often other items were viewed together with this item. A visit counts half after a week.
#[derive(Default, Serialize, Deserialize)]
struct Item {
    neighbours: BTreeMap<String, Decayed<{ 7 * DAY }>>,
}

impl Item {
    fn ranked(&self, now: Millis) -> Vec<String> {
        let mut weights: Vec<_> =
            self.neighbours.iter().map(|(item, views)| (views.at(now), item)).collect();
        weights.sort_by(|a, b| b.0.total_cmp(&a.0));
        weights.into_iter().map(|(_, item)| item.clone()).collect()
    }
}

impl StreamActor for Item {
    const KIND: &'static str = "item";
    type In = (String, String);
    type Out = ();

    fn handle(&mut self, (_, other): Self::In, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        self.neighbours.entry(other).or_default().add(ctx.time(), 1.0);
        if self.neighbours.len() > NEIGHBOURS_MAX {
            for weak in &self.ranked(ctx.time())[NEIGHBOURS_MAX / 2..] {
                self.neighbours.remove(weak);
            }
        }
        Ok(())
    }

    fn view(&self, now: Millis) -> impl Serialize {
        Vec::from_iter(self.ranked(now).into_iter().take(5))
    }
}

fn together(views: Source<View>) -> Stream<()> {
    views.by::<Visit>(|view| view.visitor.clone()).by::<Item>(|(item, _)| item.clone())
}

#[tokio::main]
async fn main() -> Result<(), Fault> {
    let streams =
        Streams::new().stream("together", together(Source::json_lines("views.jsonl").follow()));
    let durable = Durable::new(Journal::open("together.db").await?);
    let node = Node::builder().durable(durable).streams(streams).start().await?;
    println!("Append views to views.jsonl, and ask http://localhost:8000/together/item/NAME");
    Ok(Http::new().merge(node.stream("together").routes()).serve(&node).await?)
}

#[cfg(test)]
#[tokio::test]
async fn the_item_that_shares_most_visits_comes_first() {
    let views =
        [(1, "tent"), (1, "map"), (1, "map"), (1, "stove"), (2, "stove"), (2, "tent"), (3, "pen")];
    let lines =
        views.map(|(visitor, item)| format!(r#"{{"visitor":"{visitor}","item":"{item}"}}"#));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, lines.join("\n")).unwrap();
    let streams = Streams::new().stream("together", together(Source::json_lines(&file)));
    let durable = Durable::new(Journal::memory().await.unwrap());
    let node = Node::builder().durable(durable).streams(streams).start().await.unwrap();
    node.stream("together").finished().await.unwrap();
    let tent = node.stream("together").read::<Item>("tent").await.unwrap().unwrap();
    assert_eq!(tent.state.ranked(tent.time), ["stove", "map"]);
    node.stop().await;
}
