//! Streams that are more than one line of steps, or that read from another place than the start.

use std::collections::HashSet;
use std::time::Duration;

use mobula_streams::{Effect, Rewind, Sink, Source, Stream, StreamError, StreamsNode};
use tempfile::tempdir;

use crate::memory::{MemoryTable, Topic};
use crate::support::{NAME, Sale, Total, finish, run, sales, start, status_when, totals};

#[tokio::test(flavor = "multi_thread")]
async fn branches_and_flat_maps_give_each_sink_its_own_events_under_keys_of_their_own() {
    let (topic, [odd, all]) = (Topic::of([2, 3]), ["odd", "all"].map(MemoryTable::new));
    let (sender, keys) = std::sync::mpsc::channel();
    let function = Sink::call(move |effects: Vec<Effect<u8>>| {
        effects.iter().for_each(|effect| sender.send(effect.key()).unwrap());
        async { Ok(()) }
    });
    let stream = topic.source::<u8>().flat_map(|count| 0..count);
    let stream =
        stream.branch(|it| it.filter(|n| n % 2 == 1).map(|n| n.to_string()).write(odd.sink()));
    run(stream.write(all.sink()).flat_map(|n| [n, n]).write(function)).await.unwrap();
    assert_eq!(
        (odd.rows::<String>(), all.rows::<u8>()),
        (vec!["1".into(); 2], vec![0, 1, 0, 1, 2])
    );
    assert_eq!(keys.try_iter().collect::<HashSet<_>>().len(), 10);

    let keyed = Stream::from(sales(&topic)).branch(|it| it.by::<Total>(|sale| sale.1.clone()));
    assert!(
        run(keyed).await.unwrap_err().to_string().contains("a branch cannot have a keyed stage")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_begins_at_the_end_keeps_that_place_through_a_restart() {
    let (topic, out, folder) = (Topic::new(1), MemoryTable::new("out"), tempdir().unwrap());
    topic.push(0, [(1, "a", 1)]);
    topic.0.lock().begins_at_end = true;
    let node = start(folder.path(), totals(sales(&topic))).await;
    status_when(&node, |status| !status.partitions.is_empty()).await;
    node.stop().await;
    topic.push(0, [(2, "a", 2)]);
    topic.close();
    finish(folder.path(), totals(sales(&topic)).write(out.sink())).await;
    assert_eq!(out.rows::<i64>(), [2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewound_stream_builds_its_state_anew_and_repeats_its_output_if_asked_to() {
    let (topic, out, folder) = (Topic::new(1), MemoryTable::new("out"), tempdir().unwrap());
    topic.push(0, [(0, "a", 1), (1, "a", 2), (2, "a", 4), (3, "a", 8)]);
    let node = start(folder.path(), totals(sales(&topic)).write(out.sink())).await;
    assert_eq!(out.at_least::<i64>(3).await, [1, 3, 7]);
    node.stream(NAME).rewind(1, Rewind::Quiet).await.unwrap();
    topic.push(0, [(4, "a", 0)]);
    assert_eq!(out.at_least::<i64>(4).await[3..], [14]);
    node.stream(NAME).rewind(2, Rewind::Repeat).await.unwrap();
    assert_eq!(out.at_least::<i64>(6).await[4..], [4, 12]);
    node.stop().await;

    let (folder, files) = (tempdir().unwrap(), tempdir().unwrap());
    let node = start(folder.path(), totals(Source::json_lines(files.path()).follow())).await;
    let refusal = node.stream(NAME).rewind(0, Rewind::Repeat).await;
    assert!(matches!(refusal, Err(StreamError::Invalid(why)) if why.contains("from a time on")));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewound_stream_has_the_record_of_a_dead_letter_only_once() {
    let (topic, out) = (Topic::of([(0, "a", 1), (1, "a", 2)]), MemoryTable::new("out"));
    let [folder, letters] = [(); 2].map(|()| tempdir().unwrap());
    let picky = sales(&topic).map(|sale| assert_eq!(sale.2, 1));
    run(picky.bad(mobula_streams::Sink::json_lines(letters.path()))).await.unwrap();
    let both = sales(&topic).merge(Source::dead_letters(letters.path()).time(|it: &Sale| it.0));
    let node = start(folder.path(), totals(both).write(out.sink())).await;
    assert_eq!(out.at_least::<i64>(3).await, [1, 3, 5]);
    node.stream(NAME).rewind(0, Rewind::Repeat).await.unwrap();
    out.at_least::<i64>(5).await;
    mobula_node::testing::in_time(node.stream(NAME).finished()).await.unwrap();
    assert_eq!(out.rows::<i64>()[3..], [1, 3]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_archive_of_a_join_is_read_with_a_decoder_for_each_source() {
    let (views, buys, folder) = (Topic::of([1, 3]), Topic::of([2, 3]), tempdir().unwrap());
    buys.0.lock().name = "buys";
    let marked = |source: Source<Sale>, amount| {
        let source =
            source.decode(move |record| Ok((serde_json::from_slice(record)?, "a".into(), amount)));
        source.time(|sale| sale.0).disorder(Duration::ZERO)
    };
    let [live, again] = ["live", "again"].map(MemoryTable::new);
    let both = marked(views.source(), 1).merge(marked(buys.source(), 10));
    run(totals(both.archive(folder.path())).write(live.sink())).await.unwrap();
    let archived = |name| Source::archived(folder.path()).option("source", name);
    let both = marked(archived("topic"), 1).merge(marked(archived("buys"), 10));
    run(totals(both).write(again.sink())).await.unwrap();
    assert_eq!([live.rows::<i64>(), again.rows()], [[1, 11, 12, 22]; 2]);

    let alike = run(totals(marked(Source::archived(folder.path()), 1))).await.unwrap();
    assert!(alike.warnings[0].contains("are decoded alike"), "{alike:?}");
    let unknown = run(totals(marked(archived("views"), 1))).await.unwrap_err();
    assert!(unknown.to_string().contains(r#"name one of ["buys", "topic"]"#), "{unknown}");
}
