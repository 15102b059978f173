//! The same work without a pipeline: a loop on each core. Nothing is synced.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use mobula_actors::Fault;
use mobula_data::Batch;
use mobula_data::arrow::array::{LargeBinaryArray, StringArray};
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::ParquetRecordBatchReader;
use parquet::basic::Compression;
use parquet::file::properties::WriterProperties;
use rivals_harness::Outcome;

use crate::ours::{cents, tensors};

pub(crate) fn rows(input: &Path, output: &Path) -> Outcome<()> {
    on_all_cores(input, |files| {
        files.iter().try_for_each(|file| {
            let batches = ParquetRecordBatchReader::try_new(File::open(file)?, 16_384)?;
            let properties = WriterProperties::builder().set_compression(Compression::SNAPPY);
            write(output, file, properties.build(), batches.map(|batch| cents(batch?.into())))
        })
    })
}

pub(crate) fn images(input: &Path, output: &Path) -> Outcome<()> {
    let tensor = |file: &PathBuf| {
        let row = Batch::from_column("path", StringArray::from(vec![file.to_str()]))?;
        tensors(row.with_column("bytes", LargeBinaryArray::from_iter_values([fs::read(file)?]))?)
    };
    on_all_cores(input, |files| {
        let properties = WriterProperties::builder()
            .set_dictionary_enabled(false)
            .set_max_row_group_row_count(Some(32));
        write(output, &files[0], properties.build(), files.iter().map(tensor))
    })
}

fn on_all_cores(
    input: &Path,
    work: impl Fn(&[PathBuf]) -> Result<(), Fault> + Sync,
) -> Outcome<()> {
    let files = fs::read_dir(input)?.map(|file| Ok(file?.path())).collect::<Outcome<Vec<_>>>()?;
    let shares = files.chunks(files.len().div_ceil(std::thread::available_parallelism()?.get()));
    std::thread::scope(|scope| {
        for thread in shares.map(|share| scope.spawn(|| work(share))).collect::<Vec<_>>() {
            thread.join().map_err(|_| "a loop panicked")?.map_err(|fault| fault.to_string())?;
        }
        Ok(())
    })
}

/// Writes a file that is named after `source`.
fn write(
    folder: &Path,
    source: &Path,
    properties: WriterProperties,
    batches: impl Iterator<Item = Result<Batch, Fault>>,
) -> Result<(), Fault> {
    let mut batches = batches.peekable();
    let Some(first) = batches.peek().cloned() else { return Ok(()) };
    let file = File::create(
        folder.join(source.file_name().unwrap_or_default()).with_extension("parquet"),
    )?;
    let mut writer = ArrowWriter::try_new(file, first?.arrow()?.schema(), Some(properties))?;
    for batch in batches {
        writer.write(batch?.arrow()?)?;
    }
    Ok(writer.close().map(drop)?)
}
