//! `--model`: real sentence embeddings of every line, by a pipeline.

use std::path::Path;

use mobula::data::{Embedder, EmbedderMsg, Pipeline};
use mobula::machine::Rng;
use mobula::prelude::*;

use crate::flags::Flags;
use crate::pipelines::{Done, sample_folder};

pub async fn run(flags: &Flags, model: &str) -> Result<Done, Fault> {
    let folder =
        flags.folder.clone().map_or_else(|| sample_folder(&flags.out, write_sample), Ok)?;
    let cores = std::thread::available_parallelism()?.get();
    let lines =
        flags.encoding.as_deref().into_iter().fold(Pipeline::text(folder), Pipeline::encoding);
    let job = lines
        .ask(1..=cores, Embedder::spec(model), EmbedderMsg::Embed)
        .named(model)
        .write_parquet(&flags.out);
    let report = job
        .run(&Node::local())
        .await
        .map_err(|error| Fault::new(error.to_string().replace("`encoding`", "`--encoding`")))?;
    Ok(Done::new(report, format!("The vectors are in {}", flags.out.display())))
}

fn write_sample(folder: &Path, random: &mut Rng) -> Result<(), Fault> {
    let things = ["kettle", "novel", "bicycle", "winter coat", "camera", "guitar", "tent", "sofa"];
    let verdicts = ["broke after a week", "arrived late", "was a bargain", "delighted my children"];
    let mut lines = String::new();
    for thing in things {
        for verdict in verdicts {
            let month = ["January", "April", "July", "October"][random.below(4) as usize];
            lines += &format!("The {thing} that I ordered in {month} {verdict}.\n");
        }
    }
    Ok(std::fs::write(folder.join("reviews.txt"), lines)?)
}
