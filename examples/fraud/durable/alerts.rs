//! The file of alerts, one JSON object a line. It drops repeated effects by their keys.

use std::collections::HashSet;
use std::fs::File;
use std::io::{BufReader, Seek, SeekFrom, Write};
use std::path::PathBuf;

use mobula::durable::Effect;
use mobula::prelude::*;

use crate::domain::verdict::Verdict;

#[derive(Serialize, Deserialize)]
struct Alert {
    key: String,
    index: u64,
    prediction: f64,
}

#[derive(Default)]
pub struct AlertFile {
    path: PathBuf,
    bytes_read: u64,
    keys: HashSet<String>,
    indexes: Vec<u64>,
}

impl AlertFile {
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into(), ..Self::default() }
    }

    pub fn append(&mut self, Effect { key, value, .. }: Effect<Verdict>) -> Result<(), Fault> {
        let mut file = self.catch_up()?;
        if !self.keys.contains(&key) {
            let alert = Alert { key, index: value.index, prediction: value.prediction };
            file.write_all((serde_json::to_string(&alert)? + "\n").as_bytes())?;
        }
        Ok(file.sync_data()?)
    }

    /// Returns the index of the event on each line.
    pub fn indexes(mut self) -> Result<Vec<u64>, Fault> {
        self.catch_up()?;
        Ok(self.indexes)
    }

    /// Locks the file and reads what any process has added. A line that a kill has cut short is removed.
    fn catch_up(&mut self) -> Result<File, Fault> {
        let mut file = File::options().read(true).append(true).open(&self.path)?;
        file.lock()?;
        file.seek(SeekFrom::Start(self.bytes_read))?;
        for line in std::io::read_to_string(BufReader::new(&file))?.split_inclusive('\n') {
            if !line.ends_with('\n') {
                file.set_len(self.bytes_read)?;
                break;
            }
            let alert: Alert = serde_json::from_str(line)?;
            self.keys.insert(alert.key);
            self.indexes.push(alert.index);
            self.bytes_read += line.len() as u64;
        }
        Ok(file)
    }
}
