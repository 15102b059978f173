//! Removes the records of a log that a later one with the same key has replaced.

use std::collections::HashMap;

use crate::log::{Log, decode, encode};

impl Log {
    pub(crate) fn compact(&mut self) {
        let Some(active) = self.batches.pop() else { return };
        let records = self.batches.iter().filter_map(|(_, batch)| decode(batch)).flatten();
        let latest: HashMap<_, _> = records.map(|record| (record.key, record.offset)).collect();
        let mut kept = Vec::new();
        for (end, batch) in self.batches.drain(..) {
            match decode(&batch).filter(|records| records.iter().all(|it| !it.transactional)) {
                None => kept.push((end, batch)),
                Some(mut records) => {
                    records.retain(|it| it.value.is_some() && latest[&it.key] == it.offset);
                    kept.extend(records.iter().map(|record| (record.offset + 1, encode(record))));
                }
            }
        }
        kept.push(active);
        self.batches = kept;
    }
}
