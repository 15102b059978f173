//! Joins reviews with their products, groups them by category, and draws the mean ratings.

// An example exports nothing: `pub` marks what a module offers to the others.
#![allow(unreachable_pub)]

#[path = "../common/outcome.rs"]
mod outcome;
#[path = "../common/output.rs"]
mod output;
#[path = "../common/pipelines.rs"]
mod pipelines;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Parser;
use mobula::data::arrow::datatypes::{Float64Type, Int64Type};
use mobula::data::{Batch, Pipeline, read_parquet};
use mobula::machine::Rng;
use mobula::prelude::{Fault, Node};
use plotters::prelude::*;

use pipelines::{Done, sample_folder};

const QUERY: &str = "select coalesce(cast(category as varchar), 'unknown') as category, \
    count(*) as reviews, avg(rating) as rating \
    from reviews left join products using (product) \
    where rating is not null group by products.category order by reviews desc, rating";
const BARS_MAX: usize = 20;

/// Joins reviews with their products, groups them by category, and draws the mean ratings.
#[derive(Parser)]
#[command(name = "reviews")]
struct Flags {
    /// A folder with reviews*.csv (columns product, rating) and products*.csv (product, category), or
    /// with such files in .tsv, .jsonl or .parquet; by default they are generated
    folder: Option<PathBuf>,
    /// The encoding of the text, such as cp1252, if it is not UTF-8 and has no byte-order mark
    #[arg(long, value_name = "NAME")]
    encoding: Option<String>,
    /// The folder for the table; the chart is written beside it
    #[arg(long, value_name = "FOLDER", default_value = "ratings")]
    out: PathBuf,
    /// The memory budget
    #[arg(long, value_name = "MIB", default_value_t = 256)]
    memory: u32,
    /// Print the result as one JSON object
    #[arg(long)]
    json: bool,
}

#[tokio::main]
async fn main() -> ExitCode {
    let flags = Flags::parse();
    outcome::end(run(&flags).await, flags.json, |_| true, "")
}

async fn run(flags: &Flags) -> Result<Done, Fault> {
    let folder =
        flags.folder.clone().map_or_else(|| sample_folder(&flags.out, write_sample), Ok)?;
    let tables =
        ["reviews", "products"].map(|name| (name, table(&folder, name, flags.encoding.as_deref())));
    let job = Pipeline::sql(QUERY, tables)
        .memory(u64::from(flags.memory) << 20)
        .write_parquet(&flags.out);
    let report = job
        .run(&Node::local())
        .await
        .map_err(|error| Fault::new(error.to_string().replace("`encoding`", "`--encoding`")))?;
    let (bars, chart) = (bars(&read_parquet(&flags.out).await?)?, flags.out.with_extension("svg"));
    draw(&bars, &chart)?;
    let lines: String =
        bars.iter().map(|(label, rating)| format!("{rating:5.2}  {label}\n")).collect();
    Ok(Done::new(report, format!("{lines}The chart is {}", chart.display())))
}

/// The files whose names start with `name`, in the format that the folder has.
fn table(folder: &Path, name: &str, encoding: Option<&str>) -> Pipeline {
    let files = fs::read_dir(folder).into_iter().flatten().flatten();
    let names: Vec<_> = files.filter_map(|file| file.file_name().into_string().ok()).collect();
    let has = |ending| names.iter().any(|file| file.starts_with(name) && file.ends_with(ending));
    if has(".parquet") {
        return Pipeline::parquet(folder.join(format!("{name}*.parquet")));
    }
    let text = if has(".jsonl") {
        Pipeline::json_lines(folder.join(format!("{name}*.jsonl")))
    } else {
        Pipeline::csv(folder.join(format!("{name}*.[ct]sv")))
    };
    encoding.into_iter().fold(text, Pipeline::encoding)
}

fn bars(rows: &Batch) -> Result<Vec<(String, f64)>, Fault> {
    let (names, counts) = (rows.texts("category")?, rows.numbers::<Int64Type>("reviews")?);
    let ratings = rows.numbers::<Float64Type>("rating")?;
    let bar = |row| (format!("{} ({})", names.value(row), counts.value(row)), ratings.value(row));
    Ok((0..ratings.len().min(BARS_MAX)).map(bar).collect())
}

fn draw(bars: &[(String, f64)], file: &Path) -> Result<(), Fault> {
    let area = SVGBackend::new(file, (800, 120 + 32 * bars.len() as u32)).into_drawing_area();
    area.fill(&WHITE)?;
    let (low, high) =
        bars.iter().fold((0.0, 1.0), |(low, high), bar| (bar.1.min(low), bar.1.max(high)));
    let mut chart = ChartBuilder::on(&area)
        .caption("Mean rating by category (number of reviews)", ("sans-serif", 22))
        .margin(16)
        .x_label_area_size(30)
        .build_cartesian_2d(low.floor()..high.ceil(), -(bars.len().max(1) as f64)..0.0)?;
    chart.configure_mesh().disable_mesh().draw()?;
    for (row, (label, rating)) in bars.iter().enumerate() {
        let top = -(row as f64);
        chart.draw_series([Rectangle::new(
            [(0.0, top - 0.1), (*rating, top - 0.9)],
            BLUE.mix(0.25).filled(),
        )])?;
        chart.draw_series([Text::new(
            label.clone(),
            (low.floor() + high / 100.0, top - 0.3),
            ("sans-serif", 16),
        )])?;
    }
    Ok(area.present()?)
}

fn write_sample(folder: &Path, random: &mut Rng) -> Result<(), Fault> {
    let categories = ["Books", "Garden", "Kitchen", "Music", "Toys"];
    let products: String = (0..200).map(|id| format!("{id},{}\n", categories[id % 5])).collect();
    let review = |_| {
        let product = random.below(200);
        format!("{product},{}\n", (1 + random.below(5 + product % 5 * 2)).min(5))
    };
    let reviews: String = (0..10_000).map(review).collect();
    fs::write(folder.join("products.csv"), format!("product,category\n{products}"))?;
    Ok(fs::write(folder.join("reviews.csv"), format!("product,rating\n{reviews}"))?)
}
