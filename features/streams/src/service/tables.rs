//! Streams in the dashboard and in metrics.

use std::time::{Duration, SystemTime};

use metrics::{Gauge, gauge};
use mobula_node::{StatusTable, StatusValue};

use crate::status::{StreamState, StreamStatus};
use crate::time::{Millis, age};

pub(super) fn overview(streams: &[StreamStatus]) -> Option<StatusTable> {
    let columns = [
        "Stream",
        "State",
        "Records",
        "Lag",
        "Watermark age",
        "Held back by",
        "Slowest stage",
        "Checkpoint age",
        "Late",
        "Left out",
        "Bad",
        "Reason",
    ];
    let mut table = StatusTable::new("Streams", columns);
    for stream in streams {
        table.push([
            stream.name.as_str().into(),
            stream.state.to_string().into(),
            stream.records.into(),
            stream.lag.into(),
            stream.watermark.map(age).into(),
            stream.held_back_by.as_deref().into(),
            stream.slowest().map(|stage| stage.name.as_str()).into(),
            stream.checkpoint_at.map(age).into(),
            stream.late.into(),
            stream.left_out.into(),
            stream.bad.into(),
            problems(stream).next().into(),
        ]);
    }
    (!streams.is_empty()).then_some(table)
}

pub(super) fn details(stream: &StreamStatus) -> Vec<StatusTable> {
    let mut stages = StatusTable::new("Stages", ["Stage", "Busy (%)", "Keys", "Size"]);
    for stage in &stream.stages {
        let busy = StatusValue::Number(100.0 * stage.busy);
        stages.push([
            stage.name.as_str().into(),
            busy,
            stage.keys.into(),
            StatusValue::Bytes(stage.bytes),
        ]);
    }
    let mut partitions =
        StatusTable::new("Partitions", ["Partition", "Lag", "Newest event", "Idle"]);
    for it in &stream.partitions {
        partitions.push([
            it.name.as_str().into(),
            it.lag.into(),
            it.newest.and_then(date).into(),
            it.is_idle.then_some("yes").into(),
        ]);
    }
    let mut bad = StatusTable::new("Latest bad records", ["Source", "Position", "Reason"]);
    for record in stream.latest_bad.iter().rev() {
        bad.push(
            [&record.source, &record.position, &record.reason].map(|text| text.as_str().into()),
        );
    }
    let mut table = StatusTable::new("Problems", ["Problem"]);
    problems(stream).for_each(|problem| table.push([problem]));
    let problems = (!table.rows.is_empty()).then_some(table);
    problems.into_iter().chain([stages, partitions, bad]).collect()
}

/// Returns why a stream stands still, and then its warnings from the latest on. Each says which it is, because
/// the first page of the dashboard shows it without the state.
fn problems(stream: &StreamStatus) -> impl Iterator<Item = StatusValue> {
    let reason = stream.reason.iter().map(|reason| format!("it is {}: {reason}", stream.state));
    let warnings = stream.warnings.iter().rev().map(|warning| format!("it warns: {warning}"));
    reason.chain(warnings).map(StatusValue::Warning)
}

/// Sets the gauges of a stream. The gauges of an earlier report become 0 once another node speaks for it.
pub(super) fn report_metrics(status: Option<StreamStatus>, reported: &mut Option<StreamStatus>) {
    match (&status, &reported) {
        (Some(status), _) => gauges(status).iter().for_each(|(gauge, value)| gauge.set(*value)),
        (None, Some(earlier)) => gauges(earlier).iter().for_each(|(gauge, _)| gauge.set(0.0)),
        (None, None) => {}
    }
    *reported = status;
}

fn gauges(status: &StreamStatus) -> Vec<(Gauge, f64)> {
    let stream = || status.name.clone();
    let seconds = |time: Option<Millis>| time.map_or(0.0, |time| age(time).as_secs_f64());
    let is = |state| f64::from(u8::from(status.state == state));
    let own = [
        ("mobula_stream_waiting", is(StreamState::Waiting)),
        ("mobula_stream_stuck", is(StreamState::Stuck)),
        ("mobula_stream_records", status.records as f64),
        ("mobula_stream_late_records", status.late as f64),
        ("mobula_stream_left_out_records", status.left_out as f64),
        ("mobula_stream_bad_records", status.bad as f64),
        ("mobula_stream_watermark_age_seconds", seconds(status.watermark)),
        ("mobula_stream_checkpoint_age_seconds", seconds(status.checkpoint_at)),
    ];
    let mut gauges =
        Vec::from(own.map(|(name, value)| (gauge!(name, "stream" => stream()), value)));
    for partition in &status.partitions {
        let gauge = gauge!("mobula_stream_lag_records", "stream" => stream(), "partition" => partition.name.clone());
        gauges.push((gauge, partition.lag as f64));
    }
    for stage in &status.stages {
        let of =
            |name: &'static str| gauge!(name, "stream" => stream(), "stage" => stage.name.clone());
        gauges.push((of("mobula_stream_busy_ratio"), stage.busy));
        gauges.push((of("mobula_stream_state_bytes"), stage.bytes as f64));
    }
    gauges
}

fn date(time: Millis) -> Option<StatusValue> {
    Some(StatusValue::Time(SystemTime::UNIX_EPOCH + Duration::from_millis(time.try_into().ok()?)))
}
