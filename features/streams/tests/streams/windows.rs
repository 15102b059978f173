//! The windows, against the vectors that Python shares and against naive models.

use mobula_streams::{Decayed, HOUR, MINUTE, Millis, Session, Sliding, Stats, Tumbling, Window};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct All<const SPAN: Millis> {
    sliding: Sliding<SPAN>,
    tumbling: Tumbling<SPAN>,
    session: Session<SPAN>,
    decayed: Decayed<SPAN>,
}

#[test]
fn windows_agree_with_the_shared_vectors() {
    for case in serde_json::from_str::<Vec<Value>>(include_str!("../windows.json")).unwrap() {
        let (kind, mut span) = (case["kind"].as_str().unwrap(), &case["span"]);
        let mut stored = encoded(&All::<1>::default());
        for step in case["steps"].as_array().unwrap() {
            if step[0] == "span" {
                span = &step[1];
                continue;
            }
            let result = match span.as_i64() {
                Some(100) => apply::<100>(&mut stored, kind, step),
                Some(600) => apply::<600>(&mut stored, kind, step),
                _ => panic!("there is no window of {span} ms"),
            };
            let last = step.as_array().unwrap().last().unwrap();
            let expected = if step[0] == "add" { &step[3] } else { last };
            assert_eq!(numbers(&result), numbers(expected), "{}: {step}", case["name"]);
        }
    }
}

#[test]
fn windows_agree_with_models_that_keep_every_value() {
    compare_with_models::<1>();
    compare_with_models::<7>();
    compare_with_models::<1_000>();
    compare_with_models::<HOUR>();
}

#[test]
fn a_restored_window_rounds_like_one_that_was_never_stored() {
    let (mut random, mut all) = (fastrand::Rng::with_seed(1), All::<600>::default());
    for time in 0..1_000 {
        all.add(3 * time - random.i64(0..15), random.f64());
        assert_eq!(all, rmp_serde::from_slice(&encoded(&all)).unwrap());
    }
    assert_eq!(json!(all.sliding).as_array().unwrap().len(), 60);
}

#[test]
fn the_stored_bytes_stay_the_same() {
    let mut all = All::<MINUTE>::default();
    for (time, value) in [(59_000, 2.0), (60_000, 2.0), (60_000, 4.0)] {
        all.add(time, value);
    }

    all.decayed = Decayed::default();
    all.decayed.add(5, 2.0);
    let [two, four, six, eight] =
        [0, 0x10, 0x18, 0x20].map(|it| [0xcb, 0x40, it, 0, 0, 0, 0, 0, 0]);
    #[rustfmt::skip]
    let stored = [
        &b"\x84\xa7sliding\x92\x92\xcd\xe6\x78\x91"[..], &two, b"\x92\xcd\x03\xe8\x94", &six, &two, &four, b"\x02",
        b"\xa8tumbling\x82\xa6closed\xc0\xa4open\x92\x93\x00\xcd\xea\x60\x91", &two,
        b"\x93\xcd\xea\x60\xce\x00\x01\xd4\xc0\x94", &six, &two, &four, b"\x02",
        b"\xa7session\x82\xa6closed\xc0",
        b"\xa4open\x91\x93\xcd\xe6\x78\xce\x00\x01\xd4\xc0\x94", &eight, &two, &four, b"\x03",
        b"\xa7decayed\x92\x05", &two,
    ].concat();
    assert_eq!(encoded(&all), stored);
    assert_eq!(all, rmp_serde::from_slice(&stored).unwrap());
}

#[test]
fn closed_windows_keep_their_stored_form_and_the_earlier_one_is_read() {
    let mut sales: Tumbling<10> =
        serde_json::from_value(json!({"closed": 10, "open": [[10, 20, [2.0]]]})).unwrap();
    sales.add(9, 1.0);
    assert_eq!(sales.close(20).map(|it| (it.start, it.value.sum)), Some((10, 2.0)));
    let value = json!({"count": 1, "sum": 2.0, "min": 2.0, "max": 2.0});
    let pane = json!({"start": 10, "end": 20, "value": value, "results": 1, "is_open": false});
    let content = json!({"horizon": 10, "panes": [pane], "parts": [], "settled": null, "id": 0});
    assert_eq!(json!(sales), json!({"closed": Millis::MIN, "content": content}));
    assert_eq!(sales, postcard::from_bytes(&postcard::to_vec(&sales).unwrap()).unwrap());
}

#[test]
fn extreme_times_and_values_survive_every_encoding() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Flattened {
        #[serde(flatten)]
        all: All<HOUR>,
    }
    let mut all = All::default();
    for time in [Millis::MIN, 0, Millis::MAX, Millis::MIN] {
        for value in [f64::NAN, 1.5, f64::INFINITY] {
            all.add(time, value);
            assert_eq!(all, serde_json::from_str(&json!(all).to_string()).unwrap());
            assert_eq!(all, postcard::from_bytes(&postcard::to_vec(&all).unwrap()).unwrap());
        }
    }
    assert_eq!((all.sliding.at(Millis::MAX).mean(), all.decayed.at(Millis::MAX)), (1.5, 1.5));
    let flattened = Flattened { all };
    assert_eq!(flattened, rmp_serde::from_slice(&encoded(&flattened)).unwrap());
}

#[test]
fn an_empty_window_has_zeros_in_json() {
    let empty = Sliding::<HOUR>::default().at(0);
    assert_eq!(json!(empty), json!({"count": 0, "sum": 0.0, "min": 0.0, "max": 0.0}));
    assert_eq!(empty.mean(), 0.0);
}

impl<const SPAN: Millis> All<SPAN> {
    fn add(&mut self, time: Millis, value: f64) {
        self.sliding.add(time, value);
        self.tumbling.add(time, value);
        self.session.add(time, value);
        self.decayed.add(time, value);
    }
}

fn apply<const SPAN: Millis>(stored: &mut Vec<u8>, kind: &str, step: &Value) -> Value {
    let mut all: All<SPAN> = rmp_serde::from_slice(stored).unwrap();
    let (time, value) = (step[1].as_i64().unwrap_or(0), step[2].as_f64().unwrap_or(f64::NAN));
    let stats = |it: Stats| json!([it.count, it.sum, it.min, it.max]);
    let window = |it: Window| json!([it.start, it.end, stats(it.value)]);
    let result = match (kind, step[0].as_str().unwrap()) {
        ("sliding" | "decayed", "add") => {
            all.add(time, value);
            Value::Null
        }
        ("sliding", "at") => stats(all.sliding.at(time)),
        ("decayed", "at") => json!(all.decayed.at(time)),
        ("tumbling", "add") => json!(all.tumbling.add(time, value)),
        ("tumbling", "end") => json!(all.tumbling.end()),
        ("tumbling", "close") => json!(all.tumbling.close(time).map(window)),
        ("session", "add") => json!(all.session.add(time, value)),
        ("session", "end") => json!(all.session.end()),
        ("session", "close") => json!(all.session.close(time).map(window)),
        _ => panic!("{kind} has no step {step}"),
    };
    *stored = encoded(&all);
    result
}

fn compare_with_models<const SPAN: Millis>() {
    let (mut random, mut all) = (fastrand::Rng::with_seed(SPAN as u64), All::<SPAN>::default());
    let (mut now, mut events, mut shuffled) = (-20 * SPAN, Vec::new(), Vec::new());
    let bucket = |time: Millis| (time * 60).div_euclid(SPAN);
    for _ in 0..1_000 {
        let is_rare = random.u8(..20) == 0;
        now += random.i64(0..=if is_rare { 2 * SPAN } else { SPAN / 30 });
        let value = f64::from(random.i8(..));
        all.tumbling.add(now, value);
        all.session.add(now, value);
        events.push((now, value));

        let time = now - if random.u8(..5) == 0 { random.i64(0..2 * SPAN) } else { 0 };
        all.sliding.add(time, value);
        all.decayed.add(time, value);
        shuffled.push((time, value));
        for at in [now, now + random.i64(0..=SPAN)] {
            let recent = shuffled.iter().filter(|it| bucket(it.0) > bucket(at) - 60);
            assert_eq!(all.sliding.at(at), summary(&recent.copied().collect::<Vec<_>>()));
            let weighted =
                shuffled.iter().map(|it| it.1 * ((it.0 - at) as f64 / SPAN as f64).exp2());
            assert!((all.decayed.at(at) - weighted.sum::<f64>()).abs() < 1e-9);
        }
    }
    for group in events.chunk_by(|a, b| a.0.div_euclid(SPAN) == b.0.div_euclid(SPAN)) {
        let start = group[0].0.div_euclid(SPAN) * SPAN;
        let end = start + SPAN;
        assert_eq!(all.tumbling.close(end), Some(Window { start, end, value: summary(group) }));
    }
    for group in events.chunk_by(|a, b| b.0 - a.0 < SPAN) {
        let (start, end) = (group[0].0, group[group.len() - 1].0 + SPAN);
        assert_eq!(all.session.close(end), Some(Window { start, end, value: summary(group) }));
    }
}

fn summary(events: &[(Millis, f64)]) -> Stats {
    let reduce =
        |step: fn(f64, f64) -> f64| events.iter().map(|it| it.1).reduce(step).unwrap_or(0.0);
    let count = events.len() as u64;
    Stats { count, sum: reduce(|a, b| a + b), min: reduce(f64::min), max: reduce(f64::max) }
}

fn numbers(value: &Value) -> Vec<f64> {
    match value {
        Value::Array(values) => values.iter().flat_map(numbers).collect(),
        _ => value.as_f64().into_iter().collect(),
    }
}

fn encoded(value: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec_named(value).unwrap()
}
