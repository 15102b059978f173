//! The timeline of tasks, with a lane for each process that has run them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use mobula_node::extension::TimelineBar;

use super::model::{Cell, Lane, LaneBar, Section, Tone};
use crate::report::{NameFilter, Query, now_us, unix_us};
use crate::source::Survey;
use crate::text;

/// The timeline goes back to the last pause of this length. Earlier work would squeeze the latest.
const PAUSE_US: u64 = 30_000_000;
const LANES_MAX: usize = 64;

/// A bar, with the name of its lane in the cluster and its times in microseconds.
struct Placed {
    lane: String,
    start_us: u64,
    end_us: u64,
    bar: TimelineBar,
}

/// Returns `None` if no node has run a task that matches.
pub(super) async fn section(survey: &Survey<'_>, filter: NameFilter) -> Option<Section> {
    let bars = survey.rows::<TimelineBar>(Query::Timeline(filter)).await;
    layout(bars.into_iter().map(|(node, bar)| (survey.name(node), bar)), now_us())
}

fn layout(bars: impl Iterator<Item = (String, TimelineBar)>, now_us: u64) -> Option<Section> {
    let bars = latest(bars.map(|(node, bar)| Placed::new(&node, bar, now_us)).collect());
    let start_us = bars.iter().map(|bar| bar.start_us).min()?;
    let length_us = (bars.first()?.end_us - start_us).max(1);
    let mut lanes: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for placed in &bars {
        if lanes.len() < LANES_MAX || lanes.contains_key(&placed.lane) {
            lanes.entry(placed.lane.clone()).or_default().push(placed.drawn(start_us, length_us));
        }
    }
    let lanes = lanes.into_iter().map(|(name, mut bars)| {
        bars.reverse();
        Lane { name, bars }
    });
    let length = text::duration(Duration::from_micros(length_us));
    Some(Section::Timeline { start: Cell::time(start_us), length, lanes: lanes.collect() })
}

/// Keeps the bars since the last long pause, ordered from the one that ends last.
fn latest(mut bars: Vec<Placed>) -> Vec<Placed> {
    bars.sort_by_key(|bar| Reverse(bar.end_us));
    let mut start_us = bars.first().map_or(0, |bar| bar.start_us);
    let is_connected = |bar: &Placed| {
        let is_connected = bar.end_us.saturating_add(PAUSE_US) > start_us;
        start_us = start_us.min(bar.start_us);
        is_connected
    };
    bars.into_iter().take_while(is_connected).collect()
}

impl Placed {
    fn new(node: &str, bar: TimelineBar, now_us: u64) -> Self {
        let start_us = unix_us(bar.start);
        // The clock of its node may be ahead of this node's clock.
        let end_us = bar.end.map_or(now_us, unix_us).max(start_us);
        Self { lane: format!("{node}, {}", bar.lane), start_us, end_us, bar }
    }

    fn drawn(&self, start_us: u64, length_us: u64) -> LaneBar {
        let TimelineBar { name, end, runs, has_failed, .. } = &self.bar;
        let (tone, state) = match (end, has_failed) {
            (None, _) => (Tone::Muted, "running for"),
            (Some(_), true) => (Tone::Bad, "failed in"),
            (Some(_), false) => (Tone::Good, "done in"),
        };
        let took_us = self.end_us - self.start_us;
        let took = text::duration(Duration::from_micros(took_us));
        let percent = |us: u64| (us as f64 * 100.0 / length_us as f64) as f32;
        LaneBar {
            label: Cell::entry(name, name).tone(tone),
            details: format!("{name}: {} {state} {took}", text::plural(*runs, "run")),
            left: percent(self.start_us - start_us),
            width: percent(took_us),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    fn bar(node: &str, name: &str, start_s: u64, end_s: Option<u64>) -> (String, TimelineBar) {
        let time = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let mut bar = TimelineBar::new(name, "slot 1", time(start_s));
        bar.end = end_s.map(time);
        (node.into(), bar)
    }

    #[test]
    fn the_timeline_begins_after_the_last_long_pause_and_running_tasks_reach_its_end() {
        let bars = [
            bar("b", "yesterday", 0, Some(10)),
            bar("a", "load", 100, Some(150)),
            bar("b", "train", 175, None),
            bar("a", "test", 150, Some(160)),
        ];
        let Some(Section::Timeline { length, lanes, .. }) = layout(bars.into_iter(), 200_000_000)
        else {
            panic!("there is no timeline")
        };
        let describe = |bar: &LaneBar| format!("{} at {}+{}", bar.details, bar.left, bar.width);
        let lanes: Vec<_> = lanes
            .iter()
            .map(|lane| (lane.name.as_str(), lane.bars.iter().map(describe).collect::<Vec<_>>()))
            .collect();
        assert_eq!(length, "1 min 40 s");
        assert_eq!((lanes[0].0, lanes[1].0), ("a, slot 1", "b, slot 1"));
        assert_eq!(
            lanes[0].1,
            ["load: 1 run done in 50.0 s at 0+50", "test: 1 run done in 10.0 s at 50+10"]
        );
        assert_eq!(lanes[1].1, ["train: 1 run running for 25.0 s at 75+25"]);
    }
}
