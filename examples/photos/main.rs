//! Makes a thumbnail and a vector of features for every photo of a folder.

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
use std::time::Duration;

use clap::Parser;
use mobula::data::arrow::array::FixedSizeListArray;
use mobula::data::arrow::datatypes::Float32Type;
use mobula::data::image::RgbImage;
use mobula::data::{Batch, Pipeline};
use mobula::machine::Rng;
use mobula::prelude::*;
use mobula::process::Program;

use pipelines::{Done, sample_folder};

/// The input that models trained on ImageNet expect.
const SIDE: u32 = 224;
const MEAN: [f32; 3] = [0.485, 0.456, 0.406];
const DEVIATION: [f32; 3] = [0.229, 0.224, 0.225];
/// Four levels of red, green and blue.
const COLOURS: usize = 64;

/// Makes a thumbnail and a vector of features for every photo of a folder.
#[derive(Parser)]
#[command(name = "photos")]
struct Flags {
    /// The folder with the photos; by default a few are generated
    folder: Option<PathBuf>,
    /// The folder for the results; a second run continues there
    #[arg(long, value_name = "FOLDER", default_value = "photo-features")]
    out: PathBuf,
    /// An image model, such as facebook/dinov2-small; by default the features are a colour histogram
    #[arg(long, value_name = "NAME")]
    model: Option<String>,
    /// The Python for --model, with pyarrow, torch and transformers
    #[arg(long, value_name = "FILE", default_value = "python3")]
    python: PathBuf,
    /// The share of the photos that may be unreadable
    #[arg(long, value_name = "SHARE", default_value_t = 0.5)]
    bad_rows_max: f64,
    /// Print the result as one JSON object
    #[arg(long)]
    json: bool,
}

#[derive(Serialize, Deserialize)]
enum FeaturesMsg {
    Extract(Batch, Reply<Batch>),
}
protocol!(FeaturesMsg = "photos.features/1");

#[tokio::main]
async fn main() -> ExitCode {
    let flags = Flags::parse();
    outcome::end(run(&flags).await, flags.json, |_| true, "")
}

async fn run(flags: &Flags) -> Result<Done, Fault> {
    let folder =
        flags.folder.clone().map_or_else(|| sample_folder(&flags.out, write_sample), Ok)?;
    let thumbnails = flags.out.join("_thumbnails");
    let note = format!(
        "The features are in {}, the thumbnails in {}",
        flags.out.display(),
        thumbnails.display()
    );
    let photos = Pipeline::images(&folder)
        .map(move |photos| save_thumbnails(photos, &folder, &thumbnails))
        .named("thumbnails")
        .map(|photos| photos.resized(SIDE, SIDE))
        .named("resize");
    let features = match &flags.model {
        Some(model) => with_model(photos, &flags.python, model),
        None => photos.map(with_histograms).named("histogram"),
    };
    let job = features.bad_rows_max(flags.bad_rows_max).write_parquet(&flags.out);
    Ok(Done::new(job.run(&Node::local()).await?, note))
}

/// A stage may see a row twice, which here only writes the same file again.
fn save_thumbnails(photos: Batch, from: &Path, to: &Path) -> Result<Batch, Fault> {
    let (paths, thumbnails) =
        (photos.texts("path")?, photos.with_thumbnails(256)?.bytes("thumbnail")?);
    for (path, thumbnail) in paths.iter().flatten().map(Path::new).zip(thumbnails.iter().flatten())
    {
        let below = path.ancestors().skip(1).find(|it| from.starts_with(it)).unwrap_or(from);
        let file = to.join(path.strip_prefix(below)?).with_added_extension("jpg");
        fs::create_dir_all(file.parent().unwrap_or(to))?;
        fs::write(file, thumbnail)?;
    }
    Ok(photos)
}

fn with_histograms(photos: Batch) -> Result<Batch, Fault> {
    let histogram = |pixels: &[u8]| {
        let mut counts = [0_u32; COLOURS];
        for [red, green, blue] in pixels.as_chunks().0 {
            counts[usize::from(red / 64 * 16 + green / 64 * 4 + blue / 64)] += 1;
        }
        counts.map(|count| Some(count as f32 / (SIDE * SIDE) as f32))
    };
    let pixels = photos.bytes("pixels")?;
    let rows = pixels.iter().map(|pixels| pixels.map(histogram));
    let features =
        FixedSizeListArray::from_iter_primitive::<Float32Type, _, _>(rows, COLOURS as i32);
    photos.with_column("features", features)?.without("pixels")
}

fn with_model(photos: Pipeline, python: &Path, model: &str) -> Pipeline {
    let sources = Path::new(env!("CARGO_MANIFEST_DIR"));
    let program = Program::new(python).arg(sources.join("examples/photos/features.py"));
    // The client of the hub takes its token, cache and certificates from the environment.
    let program =
        std::env::vars_os().fold(program, |program, (name, value)| program.env(name, value));
    let spec = program.env("PYTHONPATH", sources.join("python")).spec((model.to_owned(), SIDE));
    photos
        .map(|photos| photos.normalized(MEAN, DEVIATION))
        .named("normalize")
        .ask(1..=1, spec.start_timeout(Duration::from_secs(1_800)), FeaturesMsg::Extract)
        .named(model)
        .rows(16)
        .sample_types()
}

fn write_sample(folder: &Path, random: &mut Rng) -> Result<(), Fault> {
    for (number, format) in (0..12).zip(["jpg", "png", "webp"].iter().cycle()) {
        let [sky, ground] = [(); 2].map(|()| [(); 3].map(|()| random.below(256) as u8));
        let horizon = 40 + random.below(100) as u32;
        let image = RgbImage::from_fn(320, 200, |x, y| {
            if y < horizon + x / 8 { sky.into() } else { ground.into() }
        });
        image.save(folder.join(format!("{number:02}.{format}")))?;
    }
    Ok(())
}
