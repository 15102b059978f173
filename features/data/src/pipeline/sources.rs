//! The sources of a pipeline.

use std::path::Path;
use std::time::Duration;

use super::builder::Pipeline;
use crate::batch::Batch;
use crate::media;
use crate::source::{Format, Origin};
use crate::stage::RowCount;

impl Pipeline {
    /// Reads Parquet files. Some may lack columns, which are null there, and folders such as `year=2024` add one.
    pub fn parquet(path: impl AsRef<Path>) -> Self {
        Self::read(Format::Parquet, path)
    }

    /// Reads tables of text. Separator, header and the types of the columns are detected.
    pub fn csv(path: impl AsRef<Path>) -> Self {
        Self::read(Format::Csv, path)
    }

    /// Reads files with a JSON object in each line.
    pub fn json_lines(path: impl AsRef<Path>) -> Self {
        Self::read(Format::JsonLines, path)
    }

    /// Reads each line that is not blank as a row with the columns `path` and `text`.
    pub fn text(path: impl AsRef<Path>) -> Self {
        Self::read(Format::Text, path)
    }

    /// Reads each file as a row with the columns `path` and `bytes`.
    pub fn files(path: impl AsRef<Path>) -> Self {
        Self::read(Format::Files, path)
    }

    /// Like [`files`](Self::files), but takes only the images of a folder, and reserves memory for
    /// decoding them.
    pub fn images(path: impl AsRef<Path>) -> Self {
        Self::read(Format::Images, path)
    }

    /// Reads sound files as rows with the columns `path` and `samples`: one channel of `f32`, with `rate`
    /// samples for each second. It runs the program `ffmpeg`.
    ///
    /// A file is a bad row if it is damaged, or if its samples exceed a quarter of the [memory](Self::memory).
    ///
    /// # Examples
    /// ```
    /// let calls = mobula_data::Pipeline::audio("calls/", 16_000);
    /// ```
    pub fn audio(path: impl AsRef<Path>, rate: u32) -> Self {
        Self::read(Format::Audio, path)
            .require(rate > 0, "`rate` must be at least 1")
            .function(format!("decode at {rate} Hz"), move |files, memory| {
                media::samples(&files, rate, memory)
            })
            .returning(RowCount::Same)
            .rows(1)
            .version(1)
    }

    /// Reads videos as a row for each `interval`, with the columns `path`, `seconds` and `pixels`: the frame that
    /// shows at that time, stretched to `(width, height)`, as RGB bytes row by row. It runs the program `ffmpeg`.
    ///
    /// A file is a bad row if it is damaged, or if its frames exceed a quarter of the [memory](Self::memory).
    ///
    /// # Examples
    /// ```
    /// # use std::time::Duration;
    /// let frames = mobula_data::Pipeline::video("clips/", Duration::from_secs(2), (224, 224));
    /// ```
    pub fn video(path: impl AsRef<Path>, interval: Duration, size: (u32, u32)) -> Self {
        let name = format!("decode every {interval:?} to {} x {}", size.0, size.1);
        Self::read(Format::Video, path)
            .require(
                interval.as_micros() > 0 && size.0 > 0 && size.1 > 0,
                "the interval and the size must be positive",
            )
            .function(name, move |files, memory| media::frames(&files, interval, size, memory))
            .returning(RowCount::Other)
            .rows(1)
            .version(1)
    }

    /// Reads batches from memory.
    pub fn batches(batches: impl IntoIterator<Item = impl Into<Batch>>) -> Self {
        Self::new(Origin::Batches(batches.into_iter().map(Into::into).collect()))
    }

    /// Also reads these paths, after those that it has, and in the same way. All must be local or in one bucket.
    ///
    /// # Examples
    /// ```
    /// let sales = mobula_data::Pipeline::csv("2025/").also(["2026/01.csv", "2026/02.csv"]);
    /// ```
    pub fn also(mut self, paths: impl IntoIterator<Item = impl AsRef<Path>>) -> Self {
        let Origin::Files { patterns, .. } = &mut self.definition.input.origin else {
            return self.require(false, "`also` must follow a source of files");
        };
        patterns.extend(paths.into_iter().map(|path| path.as_ref().to_owned()));
        self
    }

    pub(crate) fn read(format: Format, path: impl AsRef<Path>) -> Self {
        Self::new(Origin::Files {
            format,
            patterns: vec![path.as_ref().into()],
            text: Default::default(),
        })
    }
}
