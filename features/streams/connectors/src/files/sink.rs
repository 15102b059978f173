//! A folder with one file for each checkpoint that has output.
//!
//! A file is called `ROUND-STREAM.EXTENSION`, so the listing alone says what a stream has delivered.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Write};
use std::path::{Component, Path, PathBuf};

use memchr::memchr2;
use mobula_actors::Fault;
use tempfile::NamedTempFile;

#[cfg(feature = "tables")]
use super::widening::Published;
use super::{existing, failed, require_local};
#[cfg(feature = "tables")]
use crate::tables::{parquet::Converter, parse_types};
use crate::{Item, Outcome, Output, Writer};

const ROUND_DIGITS: usize = 20;
const BUFFER_BYTES: usize = 256 << 10;

/// A folder of JSON lines or of Parquet files.
#[derive(Clone, Debug)]
pub struct FileOutput {
    folder: PathBuf,
    format: Format,
}

#[derive(Clone, Debug)]
enum Format {
    JsonLines,
    #[cfg(feature = "tables")]
    Parquet {
        converter: Converter,
        may_rewrite: bool,
    },
}

struct FileWriter {
    output: FileOutput,
    stream: String,
    delivered: Option<u64>,
    has_published: bool,
    /// The items since the checkpoint, as JSON lines.
    pending: Option<BufWriter<NamedTempFile>>,
    refused_item: Option<usize>,
    warnings: Vec<String>,
}

impl FileOutput {
    /// Describes a folder of JSON lines.
    pub fn json_lines(folder: &Path) -> Self {
        Self { folder: folder.to_owned(), format: Format::JsonLines }
    }

    /// Describes a folder of Parquet files.
    #[cfg(feature = "tables")]
    pub fn parquet(folder: &Path) -> Self {
        let format = Format::Parquet { converter: Converter::default(), may_rewrite: true };
        Self { folder: folder.to_owned(), format }
    }
}

impl Output for FileOutput {
    /// `out` and `./out/` have the same name, so that a stream cannot write to both.
    fn name(&self) -> String {
        let parts = self.folder.components().filter(|it| *it != Component::CurDir);
        format!("file:{}", parts.collect::<PathBuf>().display())
    }

    #[cfg(feature = "tables")]
    fn set(&mut self, option: &str, value: &str) -> Result<(), String> {
        match (&mut self.format, option) {
            (Format::Parquet { converter, .. }, "types") => {
                converter.stated.extend(parse_types(value)?)
            }
            (Format::Parquet { may_rewrite, .. }, "rewrite") => {
                *may_rewrite = crate::flag(option, value)?
            }
            _ => return Err(crate::unknown_option(&self.name(), option)),
        }
        Ok(())
    }

    fn waits_for_checkpoints(&self) -> bool {
        true
    }

    fn open<'a>(&'a self, stream: &'a str) -> Outcome<'a, Box<dyn Writer>> {
        Box::pin(async move {
            require_local(&self.folder)?;
            fs::create_dir_all(&self.folder).map_err(failed(&self.folder))?;
            let (output, stream) = (self.clone(), stream.to_owned());
            let (delivered, has_published, pending, refused_item, warnings) = Default::default();
            let mut writer = FileWriter {
                output,
                stream,
                delivered,
                has_published,
                pending,
                refused_item,
                warnings,
            };
            // A stream that is refused must leave the files of the other one alone.
            writer.last_round()?;
            writer.remove_temporaries()?;
            writer.delivered = writer.last_round()?;
            #[cfg(feature = "tables")]
            if let Some(path) = writer.delivered.map(|round| writer.path(round))
                && let Format::Parquet { converter, .. } = &mut writer.output.format
                && let Some(file) = existing(File::open(&path), &path)?
            {
                converter.resume(file, &path)?;
            }
            Ok(Box::new(writer) as _)
        })
    }
}

impl Writer for FileWriter {
    fn delivered(&self) -> Option<u64> {
        self.delivered
    }

    fn write<'a>(&'a mut self, _: u64, items: &'a [Item]) -> Outcome<'a, ()> {
        Box::pin(async move {
            #[cfg(feature = "tables")]
            if let Format::Parquet { converter, .. } = &mut self.output.format {
                for (index, item) in items.iter().enumerate() {
                    converter
                        .admit(&item.value)
                        .inspect_err(|_| self.refused_item = Some(index))?;
                }
            }
            let mut file = match self.pending.take() {
                Some(file) => file,
                None => BufWriter::with_capacity(BUFFER_BYTES, temporary(&self.output.folder)?),
            };
            let written = items.iter().try_for_each(|item| write_line(&mut file, &item.value));
            self.pending = Some(file);
            written.map_err(failed(&self.output.folder))
        })
    }

    fn publish(&mut self, round: u64) -> Outcome<'_, ()> {
        Box::pin(async move {
            let Some(pending) = self.pending.take() else { return Ok(()) };
            let lines = pending.into_inner().map_err(|it| it.into_error())?;
            let path = self.path(round);
            if !self.has_published {
                // Another stream may have found the folder empty too.
                self.last_round()?;
            }
            let file = match &mut self.output.format {
                Format::JsonLines => lines,
                #[cfg(feature = "tables")]
                Format::Parquet { converter, .. } => {
                    let table = temporary(&self.output.folder)?;
                    if converter.convert(lines.as_file(), table.as_file())? || !self.has_published {
                        self.widen_earlier_files()?;
                    }
                    table
                }
            };
            self.reveal(file, &path)?;
            self.has_published = true;
            Ok(())
        })
    }

    fn refused_item(&self) -> Option<usize> {
        self.refused_item
    }

    fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }
}

impl FileWriter {
    #[cfg(feature = "tables")]
    fn widen_earlier_files(&mut self) -> Result<(), Fault> {
        let FileOutput { folder, format } = &self.output;
        let Format::Parquet { converter, may_rewrite } = format else { return Ok(()) };
        let own = |name: &String| Some(self.path(round_of(name)?)).filter(|it| it.ends_with(name));
        let mut files: Vec<_> = self.names()?.iter().filter_map(own).collect();
        files.sort();
        self.warnings
            .extend(Published { folder, files, may_rewrite: *may_rewrite }.widen(converter));
        Ok(())
    }

    fn path(&self, round: u64) -> PathBuf {
        let extension = match self.output.format {
            Format::JsonLines => "jsonl",
            #[cfg(feature = "tables")]
            Format::Parquet { .. } => "parquet",
        };
        self.output.folder.join(format!("{round:0ROUND_DIGITS$}-{}.{extension}", self.stream))
    }

    fn names(&self) -> Result<Vec<String>, Fault> {
        let entries = fs::read_dir(&self.output.folder).map_err(failed(&self.output.folder))?;
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    /// Fails if the folder has the output of another stream.
    fn last_round(&self) -> Result<Option<u64>, Fault> {
        let mut last = None;
        for name in self.names()? {
            let Some(round) = round_of(&name) else { continue };
            // A file that was compressed afterwards still counts.
            let own = self.path(round);
            if !name.starts_with(&*own.file_name().unwrap_or_default().to_string_lossy()) {
                return Err(Fault::permanent(format!(
                    "it has output of an earlier run or of another stream, such as {name}: remove that, or write elsewhere"
                )));
            }
            last = last.max(Some(round));
        }
        Ok(last)
    }

    /// An earlier writer that still runs cannot publish its file afterwards.
    fn remove_temporaries(&self) -> Result<(), Fault> {
        let is_temporary = |name: &String| name.starts_with(".mobula-") && name.ends_with(".tmp");
        for name in self.names()?.into_iter().filter(is_temporary) {
            let path = self.output.folder.join(name);
            existing(fs::remove_file(&path), &path)?;
        }
        Ok(())
    }

    fn reveal(&self, file: NamedTempFile, path: &Path) -> Result<(), Fault> {
        file.as_file().sync_all().map_err(failed(path))?;
        if let Err(refused) = file.persist_noclobber(path) {
            match refused.error.kind() {
                // An earlier writer of this stream was faster.
                ErrorKind::AlreadyExists if are_equal(refused.file.path(), path)? => {}
                ErrorKind::AlreadyExists => {
                    return Err(Fault::permanent(format!(
                        "another writer has published {} with other content: give each sink its own folder",
                        path.display()
                    )));
                }
                ErrorKind::NotFound => return Err(Fault::new("another writer has taken it over")),
                _ => return Err(failed(path)(refused.error)),
            }
        }
        if cfg!(unix) {
            File::open(&self.output.folder).and_then(|it| it.sync_all()).map_err(failed(path))?;
        }
        Ok(())
    }
}

fn round_of(name: &str) -> Option<u64> {
    name.split_once('-').filter(|(number, _)| number.len() == ROUND_DIGITS)?.0.parse().ok()
}

/// Unlike most temporary files, it has the usual permissions.
pub(super) fn temporary(folder: &Path) -> Result<NamedTempFile, Fault> {
    let mut names = tempfile::Builder::new();
    names.prefix(".mobula-").rand_bytes(16).suffix(".tmp");
    names.make_in(folder, |path| File::create_new(path)).map_err(failed(folder))
}

/// JSON that is passed on as it came may have line ends between its tokens.
fn write_line(file: &mut impl Write, mut json: &[u8]) -> io::Result<()> {
    while let Some(end) = memchr2(b'\n', b'\r', json) {
        file.write_all(&json[..end])?;
        json = &json[end + 1..];
    }
    file.write_all(json)?;
    file.write_all(b"\n")
}

fn are_equal(a: &Path, b: &Path) -> io::Result<bool> {
    let bytes = |file| BufReader::new(file).bytes().map_while(Result::ok);
    Ok(bytes(File::open(a)?).eq(bytes(File::open(b)?)))
}
