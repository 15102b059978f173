//! Requests at a fixed rate, whether or not earlier ones have been answered.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use rivals_harness::Outcome;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval};

use crate::client::Connection;

pub struct Request {
    pub path: &'static str,
    pub headers: &'static str,
    pub body: String,
    /// What a successful response contains.
    pub expected: String,
}

pub struct Record {
    /// Its number, from 0.
    pub id: u64,
    /// When it was due, from the start of the load.
    pub due: Duration,
    pub latency: Duration,
    /// It is 0 if the connection broke, or if the answer was wrong.
    pub status: u16,
}

/// Posts `rate` numbers a second to `/` until `work` has finished.
pub async fn during(
    address: SocketAddr,
    rate: u32,
    headers: &'static str,
    work: impl Future<Output = Outcome<()>>,
) -> Outcome<Vec<Record>> {
    let number =
        |id: u64| Request { path: "/", headers, body: id.to_string(), expected: "".into() };
    requests_during(address, rate, number, work).await
}

/// Like [`during`], with the request that `request` makes of each number.
pub async fn requests_during(
    address: SocketAddr,
    rate: u32,
    request: impl Fn(u64) -> Request,
    work: impl Future<Output = Outcome<()>>,
) -> Outcome<Vec<Record>> {
    let (mut idle, mut records, mut open) = (VecDeque::new(), Vec::new(), JoinSet::new());
    let (began, mut ticks) = (Instant::now(), interval(Duration::from_secs(1) / rate));
    let mut work = std::pin::pin!(work);
    for id in 0.. {
        let due = tokio::select! {
            result = &mut work => { result?; break }
            due = ticks.tick() => due,
        };
        while let Some(finished) = open.try_join_next() {
            let (connection, record) = finished?;
            idle.extend(connection);
            records.push(record);
        }
        // Oldest first, so that none idles until the server closes it.
        let exchange = exchange(address, idle.pop_front(), request(id));
        open.spawn(async move {
            let (connection, status) =
                exchange.await.map_or((None, 0), |(it, status)| (Some(it), status));
            (connection, Record { id, due: due - began, latency: due.elapsed(), status })
        });
    }
    records.extend(open.join_all().await.into_iter().map(|(_, record)| record));
    Ok(records)
}

pub fn failures(records: &[Record]) -> usize {
    records.iter().filter(|record| record.status != 200).count()
}

pub async fn seconds(seconds: f64) -> Outcome<()> {
    tokio::time::sleep(Duration::from_secs_f64(seconds)).await;
    Ok(())
}

pub fn p99_ms(times: impl IntoIterator<Item = Duration>) -> f64 {
    percentile_ms(times, 99)
}

pub fn percentile_ms(times: impl IntoIterator<Item = Duration>, percent: usize) -> f64 {
    let mut times = Vec::from_iter(times);
    times.sort_unstable();
    times.get(times.len() * percent / 100).map_or(f64::NAN, |time| time.as_micros() as f64 / 1e3)
}

async fn exchange(
    address: SocketAddr,
    kept: Option<Connection>,
    request: Request,
) -> Outcome<(Connection, u16)> {
    let mut connection = match kept {
        Some(connection) => connection,
        None => Connection::open(address).await?,
    };
    let (status, body) = connection.post(request.path, request.headers, &request.body).await?;
    let is_wrong = status == 200 && !body.contains(&request.expected);
    Ok((connection, if is_wrong { 0 } else { status }))
}
