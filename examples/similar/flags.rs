//! The command line.

use std::path::PathBuf;

use clap::{Parser, value_parser};
use mobula::placement::host::detect;

use crate::table::Table;

/// Finds the rows of a table that are most like a query, on devices of a cluster of which one node is
/// killed, and compares every answer with a plain loop.
#[derive(Clone, Debug, Parser)]
#[command(name = "similar")]
pub struct Flags {
    /// Rows of the table
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = value_parser!(u32).range(8..=100_000_000))]
    pub rows: u32,
    /// Elements of a row
    #[arg(long, value_name = "N", default_value_t = 128, value_parser = value_parser!(u16).range(1..=4_096))]
    pub dim: u16,
    /// A file of numpy with the table, of f4 or f8, in place of rows from a seed
    #[arg(long, value_name = "FILE.npy", conflicts_with_all = ["rows", "dim"])]
    pub input: Option<PathBuf>,
    /// Print the texts that are most like this one, from the folder --input that `embed --model` has
    /// written, by default `embeddings`
    #[cfg(feature = "data")]
    #[arg(long, value_name = "TEXT", conflicts_with_all = ["rows", "dim"])]
    pub query: Option<String>,
    /// The model that has made those embeddings
    #[cfg(feature = "data")]
    #[arg(long, value_name = "NAME", default_value = "all-MiniLM-L6-v2", requires = "query")]
    pub model: String,
    /// Rows that are found for each query, at most all
    #[arg(short, long, value_name = "N", default_value_t = 10, value_parser = value_parser!(u16).range(1..=1_000))]
    pub k: u16,
    /// Nodes with a device
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = value_parser!(u8).range(2..=8))]
    pub nodes: u8,
    /// Kill no node
    #[arg(long)]
    pub no_kill: bool,
    /// How long each size of a batch is measured
    #[arg(long, value_name = "S", default_value_t = 3, value_parser = value_parser!(u64).range(1..=600))]
    pub seconds: u64,
    /// Seed of the table and of the queries
    #[arg(long, value_name = "S", default_value_t = 7)]
    pub seed: u64,
    /// Print the result as one JSON object on the last line
    #[arg(long)]
    pub json: bool,
}

impl Flags {
    /// Returns the table that the flags describe, unless it is too large for this machine.
    pub fn table(&self) -> Result<Table, String> {
        let table = match &self.input {
            Some(file) => Table::open(file)?,
            None => Table::seeded(self.rows, self.dim, self.seed),
        };
        let (needed, installed) = (table.bytes_of(table.rows) >> 20, detect().memory_bytes >> 20);
        if installed > 0 && needed > installed {
            let sizes = format!("the table has {needed} MiB and this machine {installed}");
            return Err(format!("{sizes}: take fewer rows"));
        }
        Ok(table)
    }
}
