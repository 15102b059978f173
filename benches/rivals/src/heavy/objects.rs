//! The store of a node: puts, gets, transfers, and more than fits into memory.

use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mobula::Node;
use mobula::net::Identity;
use mobula::store::StoreConfig;
use rivals_harness::{Outcome, Sample, Unit, median};

use super::Scale;
use super::shop::{Msg, PATIENCE, enter};
use crate::wire::Started;

const SMALL_BYTES: usize = 1_000;

/// Each object is gone when the next one is put, and leaves its pages behind.
pub(super) async fn put(scale: &Scale) -> Outcome<Sample> {
    let node = Node::local();
    let bytes = Bytes::from(vec![7; scale.object_bytes]);
    drop(node.put(bytes.clone()).await?);
    let clock = Instant::now();
    for _ in 0..scale.puts {
        drop(node.put(bytes.clone()).await?);
    }
    Ok(gigabytes(scale.object_bytes as u64 * u64::from(scale.puts), clock.elapsed()))
}

pub(super) async fn small(scale: &Scale) -> Outcome<Sample> {
    let node = Node::local();
    let bytes = Bytes::from(vec![7; SMALL_BYTES]);
    let clock = Instant::now();
    for _ in 0..scale.small_objects {
        drop(node.put(bytes.clone()).await?);
    }
    let puts = f64::from(scale.small_objects) / clock.elapsed().as_secs_f64();
    Ok(Sample::new(puts, Unit::PutsPerSecond))
}

/// From the process that put it, anew each time: this one has forgotten it.
pub(super) async fn get(scale: &Scale) -> Outcome<Sample> {
    let mut shop = open(false)?;
    let (_node, seller) = enter(false, shop.said()?).await?;
    let bytes = scale.object_bytes as u64;
    drop(seller.call(|reply| Msg::Put(bytes, reply)).timeout(PATIENCE).await?);
    let mut times = Vec::new();
    for _ in 0..scale.gets {
        let object = seller.call(Msg::Again).timeout(PATIENCE).await?;
        let clock = Instant::now();
        let got = object.get().await?;
        times.push(clock.elapsed().as_secs_f64() * 1e6);
        if got.len() as u64 != bytes || got.last() != Some(&7) {
            return Err("another object came".into());
        }
    }
    shop.end()?;
    Ok(Sample::new(median(&mut times), Unit::Microseconds))
}

pub(super) async fn transfer(scale: &Scale) -> Outcome<Sample> {
    let mut shop = open(true)?;
    let (_node, seller) = enter(true, shop.said()?).await?;
    let mut time = Duration::ZERO;
    // The first one brings the pages.
    for _ in 0..2 {
        let put = |reply| Msg::Put(scale.transfer_bytes, reply);
        let object = seller.call(put).timeout(PATIENCE).await?;
        let clock = Instant::now();
        let got = object.get().timeout(PATIENCE).await?;
        time = clock.elapsed();
        if got.len() as u64 != scale.transfer_bytes {
            return Err("another object came".into());
        }
    }
    shop.end()?;
    Ok(gigabytes(scale.transfer_bytes, time))
}

pub(super) async fn spill(scale: &Scale) -> Outcome<Sample> {
    let parcels = Parcels::new(scale);
    let dir = std::env::temp_dir().join(format!("rivals-spill-{}", std::process::id()));
    let store = StoreConfig::default().memory(scale.store_bytes).spill(&dir, u64::MAX);
    let node = Node::builder().key(Identity::generate()).store(store).start().await?;
    let clock = Instant::now();
    let mut objects = Vec::new();
    for number in 0..scale.spilled {
        objects.push(node.put(parcels.get(number)).timeout(PATIENCE).await?);
    }
    let mut time = clock.elapsed();
    for (number, object) in objects.into_iter().enumerate() {
        let clock = Instant::now();
        let got = object.get().timeout(PATIENCE).await?;
        drop(object);
        time += clock.elapsed();
        parcels.check(number, &got)?;
    }
    std::fs::remove_dir(&dir)?;
    Ok(gigabytes(scale.spilled_bytes as u64 * scale.spilled as u64, time))
}

/// Starts the process that puts objects.
fn open(is_private: bool) -> Outcome<Started> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("shop").args(is_private.then_some("--private"));
    Started::plain(command)
}

/// Objects that differ, cut from one piece of memory.
pub(super) struct Parcels {
    all: Bytes,
    bytes: usize,
    digests: Vec<blake3::Hash>,
}

impl Parcels {
    pub(super) fn new(scale: &Scale) -> Self {
        let mut state = 1_u64;
        let mut word = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            state.to_le_bytes()
        };
        let all = scale.spilled_bytes + 8 * scale.spilled;
        let all: Bytes = (0..all / 8).flat_map(|_| word()).collect::<Vec<_>>().into();
        let mut parcels = Self { all, bytes: scale.spilled_bytes, digests: Vec::new() };
        parcels.digests = (0..scale.spilled).map(|n| blake3::hash(&parcels.get(n))).collect();
        parcels
    }

    pub(super) fn get(&self, number: usize) -> Bytes {
        self.all.slice(8 * number..8 * number + self.bytes)
    }

    pub(super) fn check(&self, number: usize, bytes: &[u8]) -> Outcome<()> {
        let is_it = self.digests.get(number) == Some(&blake3::hash(bytes));
        if is_it { Ok(()) } else { Err(format!("object {number} is not what was put").into()) }
    }
}

pub(super) fn gigabytes(bytes: u64, time: Duration) -> Sample {
    Sample::new(bytes as f64 / 1e9 / time.as_secs_f64(), Unit::GigabytesPerSecond)
}
