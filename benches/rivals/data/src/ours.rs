//! The pipelines, and the functions that they share with the plain loops.

use std::path::Path;

use mobula_actors::Fault;
use mobula_data::arrow::array::BooleanArray;
use mobula_data::arrow::datatypes::{Float64Type, Int64Type};
use mobula_data::{Batch, Embedder, EmbedderMsg, Pipeline};
use mobula_node::Node;
use rivals_harness::Outcome;

use crate::Bench;

pub(crate) const BUDGET_BYTES: usize = 256 << 20;
#[cfg(feature = "sql")]
pub(crate) const TABLES: [&str; 2] = ["orders", "parcels"];
/// The notes, which are most of the bytes, have to pass through the join.
#[cfg(feature = "sql")]
pub(crate) const QUERY: &str = "select o.region, sum(p.cents) as cents, max(o.note) as a, min(p.note) as b \
    from orders o join parcels p on o.id = p.id group by o.region";

pub(crate) async fn run(bench: Bench, input: &Path, output: &Path) -> Outcome<()> {
    let cores = std::thread::available_parallelism()?.get();
    let pipeline = match bench {
        Bench::Rows | Bench::Memory1Gb | Bench::Memory10Gb => Pipeline::parquet(input).map(cents),
        Bench::Images => Pipeline::images(input).map(tensors),
        Bench::Embeddings => Pipeline::text(input).ask(
            cores..=cores,
            Embedder::spec("all-MiniLM-L6-v2"),
            EmbedderMsg::Embed,
        ),
        Bench::Csv | Bench::CsvOneFile => Pipeline::csv(input),
        Bench::JsonLines => Pipeline::json_lines(input),
        #[cfg(feature = "sql")]
        Bench::JoinGroup => {
            Pipeline::sql(QUERY, TABLES.map(|name| (name, Pipeline::parquet(input.join(name)))))
        }
        _ => return Err("this bench runs from Python, or needs the feature `sql`".into()),
    };
    pipeline
        .memory(BUDGET_BYTES as u64)
        .on_progress(|_| ())
        .write_parquet(output)
        .run(&Node::local())
        .await?;
    Ok(())
}

pub(crate) fn cents(sales: Batch) -> Result<Batch, Fault> {
    let is_large =
        BooleanArray::from_unary(&sales.numbers::<Float64Type>("amount")?, |it| it >= 20.0);
    let large = sales.filtered_by(&is_large)?;
    let amounts = large.numbers::<Float64Type>("amount")?;
    large.with_column("cents", amounts.unary::<_, Int64Type>(|it| (it * 100.0).round() as i64))
}

pub(crate) fn tensors(images: Batch) -> Result<Batch, Fault> {
    images.resized(224, 224)?.normalized([0.485, 0.456, 0.406], [0.229, 0.224, 0.225])
}
