//! Converts the total and free capacity of a node between the types of gossip and those of placement.

use std::collections::BTreeMap;

use mobula_actors::demand::amounts::PARTS_PREFIX;
use mobula_decisions::gossip::{COUNTERS_MAX, CounterRecord, DeviceRecord, Record};
use mobula_decisions::machine::SharedSort;
use mobula_decisions::placement::{Capacity, Device, TAGS_MAX, Tags};

// Each node rejects tags that would not fit into its record.
const _: () = assert!(TAGS_MAX <= mobula_decisions::gossip::TAGS_MAX);

/// The figures of a node that other nodes receive. The other fields of the record are left empty.
pub(crate) fn figures(total: &Capacity, free: &Capacity, tags: &Tags) -> Record {
    let device = |(all, left): (&Device, &Device)| DeviceRecord {
        kind: all.kind,
        gpu_milli_total: all.gpu_milli,
        gpu_milli_free: left.gpu_milli,
        vram_bytes_total: all.vram_bytes,
        vram_bytes_free: left.vram_bytes,
    };
    // A fraction that is free has a counter of its own. Without room for it, it is not published.
    let fractions = free.counters.keys().filter(|name| !total.counters.contains_key(*name));
    let room = COUNTERS_MAX.saturating_sub(total.counters.len());
    let mut names: Vec<_> = total.counters.keys().chain(fractions.take(room)).collect();
    names.shared_sort();
    let counter = |name: &String| {
        let [total, free] = [total, free].map(|it| it.counters.get(name).copied().unwrap_or(0));
        CounterRecord { name: name.clone(), total, free }
    };
    Record {
        cpu_milli_total: total.cpu_milli.into(),
        cpu_milli_free: free.cpu_milli.into(),
        memory_bytes_total: total.memory_bytes,
        memory_bytes_free: free.memory_bytes,
        devices: total.devices.iter().zip(&free.devices).map(device).collect(),
        counters: names.into_iter().map(counter).collect(),
        actors_total: total.actors,
        actors_free: free.actors,
        tags: tags.iter().map(|(tag, count)| (tag.to_owned(), count)).collect(),
        ..Record::default()
    }
}

/// The total capacity of a node.
pub(crate) fn total(record: &Record) -> Capacity {
    let device = |device: &DeviceRecord| Device {
        kind: device.kind,
        gpu_milli: device.gpu_milli_total,
        vram_bytes: device.vram_bytes_total,
    };
    Capacity {
        cpu_milli: milli(record.cpu_milli_total),
        memory_bytes: record.memory_bytes_total,
        devices: record.devices.iter().map(device).collect(),
        counters: counters(record, |counter| counter.total),
        actors: record.actors_total,
    }
}

/// The free capacity of a node.
pub(crate) fn free(record: &Record) -> Capacity {
    let device = |device: &DeviceRecord| Device {
        kind: device.kind,
        gpu_milli: device.gpu_milli_free,
        vram_bytes: device.vram_bytes_free,
    };
    Capacity {
        cpu_milli: milli(record.cpu_milli_free),
        memory_bytes: record.memory_bytes_free,
        devices: record.devices.iter().map(device).collect(),
        counters: counters(record, |counter| counter.free),
        actors: record.actors_free,
    }
}

/// The tags of the actors on a node, as far as they matter to other nodes.
pub(crate) fn tags(record: &Record) -> Tags {
    record.tags.iter().map(|(tag, count)| (tag.clone(), *count)).collect()
}

fn counters(record: &Record, amount: fn(&CounterRecord) -> u64) -> BTreeMap<String, u64> {
    let all = record.counters.iter().map(|counter| (counter.name.clone(), amount(counter)));
    all.filter(|(name, amount)| *amount > 0 || !name.starts_with(PARTS_PREFIX)).collect()
}

fn milli(value: u64) -> u32 {
    u32::try_from(value).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_survive_the_conversion_to_a_record_and_back() {
        let all = Capacity {
            cpu_milli: 4_000,
            memory_bytes: 1 << 40,
            devices: vec![Device::whole(80), Device { gpu_milli: 250, ..Device::cpu(40) }],
            counters: [("licence".to_owned(), 3), ("port".to_owned(), 9)].into(),
            actors: 10,
        };
        let mut left = all.clone();
        left.devices[1] = Device { gpu_milli: 50, ..Device::cpu(1) };
        left.counters.insert("port".to_owned(), 0);
        left.take(&mobula_actors::demand::Demand::default().fraction("licence", 0.25)).unwrap();
        let there: Tags = [("feed".to_owned(), 2)].into_iter().collect();
        let record = figures(&all, &left, &there);
        assert_eq!((total(&record), free(&record), tags(&record)), (all, left, there));
        assert_eq!(record.check(), Ok(()));
    }
}
