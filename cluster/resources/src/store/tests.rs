use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::id::PeerKey;
use test_support::{eventually_within, is_alone};
use tokio::task::JoinSet;

use super::*;

const MIB: usize = 1 << 20;
/// Longer than anything here takes; reached only by what hangs.
const PATIENCE: Duration = Duration::from_secs(20);

fn store(config: &StoreConfig) -> Store {
    Store::new(NodeId { key: PeerKey([1; 32]), boot: 1 }, config, Handle::current()).unwrap()
}

/// A directory that goes away with the test.
struct Dir(PathBuf);

impl Dir {
    fn new(name: &str) -> Self {
        let name = format!("mobula-store-{name}-{}", std::process::id());
        Self(std::env::temp_dir().join(name))
    }
}

impl Drop for Dir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Bytes that tell one object from the others, everywhere.
fn pattern(number: usize, bytes: usize) -> Bytes {
    (0..bytes).map(|at| (at / 251 + at * 7 + number * 13) as u8).collect::<Vec<_>>().into()
}

async fn until(store: &Store, what: &str, holds: impl Fn(StoreUsage) -> bool) {
    let check = || holds(store.usage()).then_some(());
    eventually_within(PATIENCE, || check().ok_or_else(|| format!("{what}, {store:?}"))).await;
}

#[tokio::test]
async fn objects_are_read_where_they_lie_and_end_with_their_last_reference() {
    let store = store(&StoreConfig::default());
    for bytes in [0, 5, SMALL_BYTES_MAX, SMALL_BYTES_MAX + 1, 3 * MIB] {
        let object = store.put(pattern(bytes, bytes)).await.unwrap();
        assert_eq!(object.bytes(), bytes as u64);
        let (one, other) = (object.get().await.unwrap(), object.clone().get().await.unwrap());
        assert_eq!(one, pattern(bytes, bytes));
        assert_eq!(one.as_ptr(), other.as_ptr(), "not copied");
        let usage = store.usage();
        assert!(usage.objects == 1 && usage.memory_bytes >= bytes as u64, "{usage:?}");
        drop(object);
        assert_eq!(store.usage().objects, 0);
        // A view outlives the object.
        drop(other);
        assert_eq!(one, pattern(bytes, bytes));
        drop(one);
        assert_eq!(store.usage().memory_bytes, 0);
    }
}

/// RM-1: with everything in use there is no room, and when something is let go there is.
#[tokio::test]
async fn who_puts_more_than_fits_waits_and_is_told_what_to_do() {
    let store = store(&StoreConfig::default().memory(4 * MIB as u64));
    let refused = store.put(pattern(0, 5 * MIB)).await.unwrap_err();
    assert!(matches!(refused, ObjectError::TooLarge { .. }), "{refused}");
    let object = store.put(pattern(1, 3 * MIB)).await.unwrap();
    let refused = store.put(pattern(2, 2 * MIB)).timeout(Duration::from_millis(10)).await;
    assert!(matches!(refused, Err(ObjectError::Full { .. })), "{refused:?}");
    let view = object.get().await.unwrap();
    let waits = tokio::spawn(store.put(pattern(2, 2 * MIB)).timeout(PATIENCE).into_future());
    drop(object);
    tokio::task::yield_now().await;
    assert!(!waits.is_finished(), "somebody reads it");
    drop(view);
    let next = waits.await.unwrap().unwrap();
    assert_eq!(next.get().await.unwrap(), pattern(2, 2 * MIB));
}

#[tokio::test]
async fn a_put_and_a_get_take_the_longest_timeout() {
    let store = store(&StoreConfig::default());
    let object = store.put(pattern(1, MIB)).timeout(Duration::MAX).await.unwrap();
    assert_eq!(object.get().timeout(Duration::MAX).await.unwrap(), pattern(1, MIB));
}

#[tokio::test]
async fn an_object_that_was_being_written_makes_room_for_one_that_waits() {
    let dir = Dir::new("written");
    let store = store(&StoreConfig::default().memory(4 * MIB as u64).spill(&dir.0, 1 << 30));
    let buffer = store.allocate(3 * MIB as u64, PATIENCE).await.unwrap();
    let waits = tokio::spawn(store.put(pattern(2, 2 * MIB)).timeout(PATIENCE).into_future());
    until(&store, "the put waits", |usage| usage.memory_bytes == 4 * MIB as u64).await;
    // On this single thread, eviction has then looked and found nothing.
    tokio::task::yield_now().await;
    let _first = store.enter(3 * MIB as u64, buffer.finish());
    assert_eq!(waits.await.unwrap().unwrap().get().await.unwrap(), pattern(2, 2 * MIB));
}

/// BO-2, OJ-1: many times what fits into memory goes through it, in all sizes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_has_no_room_in_memory_goes_to_disk_and_comes_back_once_for_all() {
    let dir = Dir::new("back");
    let limit = 8 * MIB as u64;
    let store = store(&StoreConfig::default().memory(limit).spill(&dir.0, 1 << 30));
    let sizes = [MIB, 100_000, 777, 2 * MIB + 1];
    let mut objects = Vec::new();
    for number in 0..48 {
        let object = store.put(pattern(number, sizes[number % 4])).timeout(PATIENCE).await.unwrap();
        objects.push(object);
        assert!(store.usage().memory_bytes <= limit);
    }
    assert!(store.usage().disk_bytes > 2 * limit, "{store:?}");
    assert_eq!(fs::read_dir(&dir.0).unwrap().count(), 0, "files have no names");
    for (number, object) in objects.iter().enumerate() {
        // One of the readers gives up at once, which is no concern of the others.
        let _ = object.get().timeout(Duration::ZERO).await;
        let mut readers = JoinSet::new();
        (0..4).for_each(|_| drop(readers.spawn(object.get().timeout(PATIENCE).into_future())));
        let views = readers.join_all().await.into_iter().map(Result::unwrap).collect::<Vec<_>>();
        assert_eq!(views[0], pattern(number, sizes[number % 4]));
        assert!(views.iter().all(|view| view.as_ptr() == views[0].as_ptr()), "brought once");
    }
    drop(objects);
    until(&store, "all is free", |usage| usage.memory_bytes + usage.disk_bytes == 0).await;
    assert_eq!(store.usage().objects, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn when_nothing_can_be_spilled_nothing_is_lost() {
    let dir = Dir::new("full");
    let store = store(&StoreConfig::default().memory(4 * MIB as u64).spill(&dir.0, MIB as u64));
    let mut objects = Vec::new();
    let refused = loop {
        match store.put(pattern(objects.len(), MIB)).timeout(PATIENCE).await {
            Ok(object) => objects.push(object),
            Err(refused) => break refused,
        }
    };
    assert!(matches!(refused, ObjectError::Spill(_)), "{refused}");
    assert!(refused.to_string().contains(dir.0.to_str().unwrap()), "{refused}");
    assert!(objects.len() >= 3, "{store:?}");
    let last = objects.pop().unwrap();
    for (number, object) in objects.iter().enumerate() {
        assert_eq!(object.get().timeout(PATIENCE).await.unwrap(), pattern(number, MIB));
    }
    drop((last, objects));
    until(&store, "all is free", |usage| usage.memory_bytes + usage.disk_bytes == 0).await;
    store.put(pattern(0, 3 * MIB)).timeout(PATIENCE).await.unwrap();
}

/// All are held, and nobody looks at them: each can change places with another one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_object_can_be_read_when_memory_and_disk_are_full() {
    let dir = Dir::new("exchange");
    let config = StoreConfig::default().memory(8 * MIB as u64).spill(&dir.0, 4 * MIB as u64);
    let store = store(&config);
    let mut objects = Vec::new();
    while let Ok(object) = store.put(pattern(objects.len(), MIB)).timeout(PATIENCE).await {
        objects.push(object);
    }
    let usage = store.usage();
    assert!(usage.disk_bytes > 0, "{usage:?}");
    for _ in 0..3 {
        for (number, object) in objects.iter().enumerate() {
            let read = object.get().timeout(PATIENCE).await.unwrap();
            assert_eq!(read, pattern(number, MIB));
        }
        let now = store.usage();
        assert!(now.memory_bytes <= usage.memory_bytes_max, "{now:?}");
        assert!(now.disk_bytes <= usage.disk_bytes_max, "{now:?}");
    }
    drop(objects);
    until(&store, "all is free", |usage| usage.memory_bytes + usage.disk_bytes == 0).await;
}

#[tokio::test]
async fn a_directory_that_cannot_be_written_is_named_at_the_start() {
    let node = NodeId { key: PeerKey([1; 32]), boot: 1 };
    let config = StoreConfig::default().spill("/proc/nowhere", 1);
    let refused = Store::new(node, &config, Handle::current()).unwrap_err();
    assert!(refused.to_string().contains("/proc/nowhere"), "{refused}");
}

/// NB-1: memory that another process may still see is never written again.
#[tokio::test]
async fn what_was_lent_is_written_again_only_when_it_was_given_back() {
    let store = store(&StoreConfig::default());
    for (is_back, byte) in [(true, 7), (false, 8)] {
        let object = store.put(vec![byte; 40 * MIB]).await.unwrap();
        let shared = store.lend(object.id()).await.unwrap();
        let (segment, at, _) = shared.place().unwrap();
        let segment = fs::File::from(segment.try_clone_to_owned().unwrap());
        if is_back {
            shared.give_back();
        } else {
            drop(shared);
        }
        drop(object);
        assert_eq!(store.usage().memory_bytes, 0);
        let _next = store.put(vec![9; 40 * MIB]).await.unwrap();
        let mut seen = [0];
        std::os::unix::fs::FileExt::read_exact_at(&segment, &mut seen, at + 5).unwrap();
        assert_eq!(seen[0], if is_back { 9 } else { byte });
    }
}

/// In a process of its own, where nobody else opens anything.
#[test]
fn nothing_is_left_of_a_store() {
    if !is_alone() {
        return;
    }
    let opened = || {
        let links = fs::read_dir("/proc/self/fd").unwrap();
        let targets = links.filter_map(|link| fs::read_link(link.ok()?.path()).ok());
        let ours = targets.filter(|to| to.to_string_lossy().contains("mobula"));
        let maps = fs::read_to_string("/proc/self/maps").unwrap();
        (
            ours.count(),
            maps.lines()
                .filter(|map| map.contains("mobula-") && map.ends_with("(deleted)"))
                .count(),
        )
    };
    let dir = Dir::new("left");
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let config = StoreConfig::default().memory(8 * MIB as u64).spill(&dir.0, 1 << 30);
        let store = store(&config);
        let mut objects = Vec::new();
        for number in 0..32 {
            objects.push(store.put(pattern(number, MIB)).timeout(PATIENCE).await.unwrap());
        }
        let (files, maps) = opened();
        assert!(files > maps && maps > 0, "{files} files, {maps} maps");
    });
    drop(runtime);
    assert_eq!(opened(), (0, 0));
}
