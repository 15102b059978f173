//! `--query`: searches the sentence embeddings that `embed --model` has written.

use std::fmt;
use std::io::Write;
use std::time::Duration;

use mobula::data::arrow::array::{AsArray, Float32Array, StringArray};
use mobula::data::{Batch, Embedder, EmbedderMsg, read_parquet};
use mobula::device::Scored;
use mobula::prelude::*;

use crate::crew::Crew;
use crate::flags::Flags;
use crate::search::search;
use crate::table::Table;

#[derive(Serialize)]
pub struct Matches {
    matches: Vec<Match>,
}

#[derive(Serialize)]
struct Match {
    cosine: f32,
    path: String,
    text: String,
}

pub async fn run(flags: &Flags, query: &str) -> Result<Matches, Fault> {
    let rows = read_parquet(flags.input.clone().unwrap_or_else(|| "embeddings".into())).await?;
    let (paths, texts, table) = (rows.texts("path")?, rows.texts("text")?, vectors(&rows)?);
    let query = vectors(&embed(&flags.model, query).await?)?;
    if table.is_empty() || table.len() != rows.arrow()?.num_rows() * query.len() {
        return Err(Fault::new("the input has no vectors of this model; name theirs with --model"));
    }
    let found = |best: Scored| {
        let [path, text] =
            [&paths, &texts].map(|column| column.value(best.row as usize).to_owned());
        Match { cosine: best.score, path, text }
    };
    Ok(Matches {
        matches: best(flags, &table, query.values()).await?.into_iter().map(found).collect(),
    })
}

async fn embed(model: &str, text: &str) -> Result<Batch, Fault> {
    let (node, batch) = (Node::local(), Batch::from_column("text", StringArray::from(vec![text]))?);
    let embedder = node.spawn(Embedder::spec(model)).await?;
    Ok(embedder
        .call(|reply| EmbedderMsg::Embed(batch, reply))
        .timeout(Duration::from_secs(60))
        .await?)
}

/// The shards read their rows from a file.
async fn best(flags: &Flags, table: &Float32Array, query: &[f32]) -> Result<Vec<Scored>, Fault> {
    let (mut file, rows) = (tempfile::NamedTempFile::new()?, table.len() / query.len());
    file.write_all(table.values().inner())?;
    let crew =
        Crew::start(&Table::raw(file.path(), rows, query.len()), rows.min(flags.nodes.into()))
            .await?;
    let best = search(&crew.shards, query, rows.min(flags.k.into()) as u16).await;
    crew.stop().await;
    Ok(best?.concat())
}

fn vectors(rows: &Batch) -> Result<Float32Array, Fault> {
    let lists = rows.column("embedding")?.as_fixed_size_list_opt();
    let values = lists.and_then(|lists| lists.values().as_primitive_opt().cloned());
    values.ok_or_else(|| Fault::new("the column `embedding` must have vectors of 32-bit floats"))
}

impl fmt::Display for Matches {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.matches
            .iter()
            .try_for_each(|it| writeln!(f, "{:.3}  {}  ({})", it.cosine, it.text, it.path))
    }
}
