//! Files of text that are compressed with gzip or Zstandard.

use std::io::{self, BufRead, BufReader, Read};

use flate2::bufread::MultiGzDecoder;

use crate::storage::OpenFile;

pub(super) type Content = BufReader<Box<dyn Read>>;

/// The content tells whether a file is compressed, whatever its name says.
pub(super) fn content_of(file: OpenFile) -> io::Result<Content> {
    let mut file = BufReader::new(file);
    Ok(BufReader::new(match file.fill_buf()? {
        [0x1f, 0x8b, ..] => Box::new(Unpacked(MultiGzDecoder::new(file))),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Box::new(Unpacked(zstd::Decoder::with_buffer(file)?)),
        _ => Box::new(file),
    }))
}

struct Unpacked<R>(R);

impl<R: Read> Read for Unpacked<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|cause| {
            io::Error::other(format!(
                "it cannot be unpacked ({cause}); if it is truncated, copy it again"
            ))
        })
    }
}
