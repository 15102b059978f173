//! The command line.

use std::path::PathBuf;

use clap::Parser;
use clap::builder::ArgPredicate;

/// Makes a vector of 256 numbers of every text file of a folder. The layers come from a seed: the
/// vectors mean nothing, unless --model names a real model.
#[derive(Clone, Debug, Parser)]
#[command(name = "embed")]
pub struct Flags {
    /// The folder; those within it are looked through as well
    #[arg(required_unless_present = "model")]
    pub folder: Option<PathBuf>,
    /// Embed each line of the .txt, .md and .log files with this model, such as all-MiniLM-L6-v2, and
    /// write Parquet to the folder --out, by default `embeddings`. Needs the feature `data`
    #[arg(long, value_name = "NAME")]
    pub model: Option<String>,
    /// The encoding of those files, such as cp1252, if it is not UTF-8 and has no byte-order mark
    #[arg(long, value_name = "NAME", requires = "model")]
    pub encoding: Option<String>,
    /// Where the vectors go, a JSON object a line; those that are there are not made again
    #[arg(long, value_name = "FILE", default_value = "embeddings.jsonl")]
    #[arg(default_value_if("model", ArgPredicate::IsPresent, "embeddings"))]
    pub out: PathBuf,
    /// Print the result as one JSON object on the last line
    #[arg(long)]
    pub json: bool,
}
