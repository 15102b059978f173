//! Generates whole definitions of windows, top lists, joins and handlers, runs each over late and bad events and
//! through restarts, and compares the table that a sink would have with a plain computation.
//!
//! `MOBULA_SEEDS=0..1000` runs more definitions, and `MOBULA_SEEDS=7` runs one.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;
use mobula_actors::Fault;
use mobula_streams::{
    Change, Count, Millis, Source, Stats, Stream, StreamActor, StreamContext, Tumbling, Window,
};
use serde::{Deserialize, Serialize};
use tempfile::tempdir;

use crate::memory::{MemoryTable, Topic};
use crate::support::{advance, finish};

const DELAY_MAX: Millis = 40;
const LATENESS: Duration = Duration::from_millis(60);
const HANDLER_SPAN: Millis = 10;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Row {
    /// For a result, this is the last millisecond of its window.
    time: Millis,
    key: u8,
    value: i64,
}

#[derive(Clone, Copy, Debug)]
enum Operation {
    Handler,
    Filter,
    /// The key follows from the value, so a revision moves a result to another key.
    Rekey,
    Double,
    Hopping(Millis, Millis),
    Sessions(Millis),
    Top(usize),
    Join(Millis),
}

/// Fails for some events, after it has added them to its window.
#[derive(Default, Serialize, Deserialize)]
struct Sums(Tumbling<HANDLER_SPAN>);

impl StreamActor for Sums {
    const KIND: &'static str = "sums";
    type In = Row;
    type Out = Row;

    fn handle(&mut self, row: Row, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        ctx.wake_at(self.0.add(ctx.time(), row.value as f64));
        if is_bad(&row) { Err(Fault::new("it is unlucky")) } else { Ok(()) }
    }

    fn wake(&mut self, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        let Window { end, value, .. } =
            self.0.close(ctx.time()).ok_or_else(|| Fault::new("no window"))?;
        ctx.emit(Row { time: end - 1, key: ctx.key().parse()?, value: value.sum as i64 });
        Ok(())
    }
}

/// DQ-1, WG-1 and WG-2.
#[tokio::test(flavor = "multi_thread")]
async fn the_final_table_of_any_definition_is_that_of_a_plain_computation() {
    let (seeds, mut compared) = (seeds(), 0);
    for seed in seeds.clone() {
        compared += u64::from(is_compared(seed).await);
    }
    println!("{compared} of {} definitions have left nothing out", seeds.end - seeds.start);
    assert!(compared >= (seeds.end - seeds.start) * 9 / 10);
}

/// Returns false if the stream has counted something as left out, which only a split session may cause here.
async fn is_compared(seed: u64) -> bool {
    let mut random = Rng::with_seed(seed);
    let operations = operations(&mut random);
    let inputs = [rows(&mut random), rows(&mut random)];
    let (topics, out, folder) =
        ([Topic::new(1), Topic::new(1)], MemoryTable::new("out"), tempdir().unwrap());
    topics[1].0.lock().name = "other";
    let build = |workers| {
        let stream =
            operations.iter().enumerate().fold(source(&topics[0]).into(), |stream, (index, it)| {
                it.add_to(stream, &format!("stage-{index}"), &topics[1])
            });
        stream.changes().write(out.sink()).lateness(LATENESS).bad_rows_max(1.0).workers(workers)
    };
    let (mut pushed, count) = (0, inputs[0].len());
    for cut in [random.usize(..count / 2), random.usize(count / 2..count), count] {
        topics.iter().zip(&inputs).for_each(|(topic, rows)| topic.push(0, &rows[pushed..cut]));
        pushed = cut;
        if cut < count {
            advance(folder.path(), build(random.usize(1..4)), cut as u64).await;
        }
    }
    topics.iter().for_each(Topic::close);
    let status = finish(folder.path(), build(2)).await;
    let about = format!("MOBULA_SEEDS={seed}: {operations:?}, {:?}", status.warnings);

    let mut table = Vec::new();
    for Change { retracted, value } in out.rows::<Change<Row>>() {
        match table.iter().position(|it| *it == value).filter(|_| retracted) {
            Some(index) => _ = table.swap_remove(index),
            None if retracted => panic!("{value:?} is retracted, but does not stand; {about}"),
            None => table.push(value),
        }
    }
    if status.left_out > 0 {
        assert!(
            operations.iter().skip(1).any(|it| matches!(it, Operation::Sessions(_))),
            "{about}"
        );
        return false;
    }
    let mut expected =
        operations.iter().fold(inputs[0].clone(), |rows, it| it.plainly(rows, &inputs[1]));
    table.sort();
    expected.sort();
    assert_eq!(table, expected, "{about}");
    true
}

fn seeds() -> Range<u64> {
    let seeds = std::env::var("MOBULA_SEEDS").unwrap_or_else(|_| "0..40".into());
    match seeds.split_once("..") {
        Some((first, end)) => first.parse().unwrap()..end.parse().unwrap(),
        None => seeds.parse().unwrap()..seeds.parse::<u64>().unwrap() + 1,
    }
}

/// Handlers cannot retract, so they come first, and their results keep their keys.
fn operations(random: &mut Rng) -> Vec<Operation> {
    let mut operations = Vec::from_iter((random.u8(..4) == 0).then_some(Operation::Handler));
    for _ in 0..random.usize(1..5) {
        if !matches!(operations[..], [Operation::Handler]) {
            let steps =
                [None, Some(Operation::Filter), Some(Operation::Rekey), Some(Operation::Double)];
            operations.extend(steps[random.usize(..steps.len())]);
        }
        let last = operations
            .iter()
            .rfind(|it| !matches!(it, Operation::Filter | Operation::Rekey | Operation::Double));
        let every = random.i64(1..20);
        operations.push(match (random.u8(..5), last) {
            (0 | 1, Some(Operation::Hopping(..) | Operation::Top(_))) => {
                Operation::Top(random.usize(1..3))
            }
            (0, _) => Operation::Hopping(every, every),
            (1 | 2, _) => Operation::Hopping(every + random.i64(0..30), every),
            (3, _) => Operation::Sessions(every),
            _ => Operation::Join(random.i64(0..10)),
        });
    }
    operations
}

fn rows(random: &mut Rng) -> Vec<Row> {
    let mut now = 0;
    let row = |_| {
        now += random.i64(0..8);
        let delay = if random.u8(..4) == 0 { random.i64(0..=DELAY_MAX) } else { 0 };
        Row { time: now - delay, key: random.u8(..3), value: random.i64(0..50) }
    };
    (0..120).map(row).collect()
}

fn source(topic: &Topic) -> Source<Row> {
    topic.source().time(|row: &Row| row.time).disorder(Duration::ZERO).idle_after(Duration::MAX)
}

fn is_bad(row: &Row) -> bool {
    row.value % 13 == 0
}

fn is_kept(row: &Row) -> bool {
    row.value % 3 != 0
}

fn rekeyed(row: Row) -> Row {
    Row { key: (row.value % 3) as u8, ..row }
}

fn doubled(row: Row) -> [Row; 2] {
    [Row { key: 0, ..row }, row]
}

fn paired(left: &Row, right: &Row) -> Row {
    Row { time: left.time.max(right.time), key: left.key, value: left.value + 2 * right.value }
}

fn result(key: u8, window: Range<Millis>, count: u64, sum: i64) -> Row {
    Row {
        time: window.end - 1,
        key,
        value: (sum + 7 * count as i64 + window.end - window.start) % 1_000,
    }
}

fn score(row: &Row) -> (i64, u8) {
    (row.value, row.key)
}

impl Operation {
    fn add_to(self, stream: Stream<Row>, kind: &str, other: &Topic) -> Stream<Row> {
        let windowed = match self {
            Self::Handler => return stream.by::<Sums>(|row| row.key.to_string()),
            Self::Filter => return stream.filter(is_kept),
            Self::Rekey => return stream.map(rekeyed),
            Self::Double => return stream.flat_map(doubled),
            Self::Join(within) => {
                return stream.join(
                    kind,
                    source(other),
                    (|it| it.key, |it| it.key),
                    within,
                    paired,
                );
            }
            Self::Top(count) => {
                let ranked = stream.group_by(kind, |row| row.key / 2).top(count, score);
                return ranked.map(|it| Row { value: it.value.value + it.rank as i64, ..it.value });
            }
            Self::Hopping(length, every) => {
                stream.group_by(kind, |row| row.key).hopping(length, every)
            }
            Self::Sessions(gap) => stream.group_by(kind, |row| row.key).sessions(gap),
        };
        windowed.aggregate(
            |row| (Count(1), Stats::from(row.value as f64)),
            |key, Window { start, end, value }| {
                result(*key, start..end, value.0.0, value.1.sum as i64)
            },
        )
    }

    fn plainly(self, mut rows: Vec<Row>, other: &[Row]) -> Vec<Row> {
        rows.sort();
        match self {
            Self::Handler => {
                rows.retain(|row| !is_bad(row));
                let sum = |((key, _, end), values): (_, Vec<i64>)| Row {
                    time: end - 1,
                    key,
                    value: values.iter().sum(),
                };
                hopping(&rows, HANDLER_SPAN, HANDLER_SPAN).into_iter().map(sum).collect()
            }
            Self::Filter => rows.into_iter().filter(is_kept).collect(),
            Self::Rekey => rows.into_iter().map(rekeyed).collect(),
            Self::Double => rows.into_iter().flat_map(doubled).collect(),
            Self::Hopping(length, every) => results(hopping(&rows, length, every)),
            Self::Sessions(gap) => results(sessions(&rows, gap)),
            Self::Join(within) => {
                let pairs =
                    rows.iter().flat_map(|left| other.iter().map(move |right| (left, right)));
                let close = pairs.filter(|(left, right)| {
                    left.key == right.key && (left.time - right.time).abs() <= within
                });
                close.map(|(left, right)| paired(left, right)).collect()
            }
            Self::Top(count) => {
                rows.sort_by_key(|row| (row.time, row.key / 2, std::cmp::Reverse(score(row))));
                let lists = rows.chunk_by(|a, b| (a.time, a.key / 2) == (b.time, b.key / 2));
                let ranked = lists.flat_map(|list| (1..).zip(list).take(count));
                ranked.map(|(rank, row)| Row { value: row.value + rank, ..*row }).collect()
            }
        }
    }
}

/// The values by key, start and end.
type Windows = BTreeMap<(u8, Millis, Millis), Vec<i64>>;

fn hopping(rows: &[Row], length: Millis, every: Millis) -> Windows {
    let mut windows = Windows::new();
    for row in rows {
        for start in (row.time - length + 1..=row.time).filter(|start| start % every == 0) {
            windows.entry((row.key, start, start + length)).or_default().push(row.value);
        }
    }
    windows
}

fn sessions(rows: &[Row], gap: Millis) -> Windows {
    let mut rows = rows.to_vec();
    rows.sort_by_key(|row| (row.key, row.time));
    let session = |rows: &[Row]| {
        let window = (rows[0].key, rows[0].time, rows[rows.len() - 1].time + gap);
        (window, rows.iter().map(|row| row.value).collect())
    };
    rows.chunk_by(|a, b| a.key == b.key && b.time - a.time < gap).map(session).collect()
}

fn results(windows: Windows) -> Vec<Row> {
    let row = |((key, start, end), values): (_, Vec<i64>)| {
        result(key, start..end, values.len() as u64, values.iter().sum())
    };
    windows.into_iter().map(row).collect()
}
