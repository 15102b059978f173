//! Sizes as people write them.

use bytesize::ByteSize;

/// Parses a number of bytes, or a size with a unit such as `4GiB` or `500 MB`.
///
/// # Errors
/// Fails with an example of what is expected.
pub fn size(text: &str) -> Result<u64, &'static str> {
    text.parse().map(|size: ByteSize| size.0).map_err(|_| "expected a size such as 4GiB")
}
