//! Finds the bytes that structure a text, many at a time.

use memchr::memchr_iter;

const BLOCK: usize = 64;

/// The positions of the separators, quotes and line ends of a text.
#[derive(Clone)]
pub(crate) struct Marks<'a> {
    text: &'a [u8],
    wanted: [u8; 2],
    /// Where the current block starts, and a bit for each of its marks that is still to come.
    start: usize,
    bits: u64,
}

impl<'a> Marks<'a> {
    pub(crate) fn new(text: &'a [u8], separator: u8, quote: Option<u8>) -> Self {
        let wanted = [separator, quote.unwrap_or(separator)];
        Self { text, wanted, start: 0, bits: bits_of(text, wanted) }
    }
}

impl Iterator for Marks<'_> {
    type Item = usize;

    #[inline(always)]
    fn next(&mut self) -> Option<usize> {
        while self.bits == 0 {
            self.bits = bits_of(self.text.get(self.start + BLOCK..)?, self.wanted);
            self.start += BLOCK;
        }
        let at = self.start + self.bits.trailing_zeros() as usize;
        self.bits &= self.bits - 1;
        Some(at)
    }
}

/// The compiler turns the comparisons into vector instructions, if they do not branch.
#[inline(never)]
fn bits_of(text: &[u8], [first, second]: [u8; 2]) -> u64 {
    let is_mark = |byte: u8| (byte == first) | (byte == second) | (byte == b'\n') | (byte == b'\r');
    let Some(block) = text.first_chunk::<BLOCK>() else {
        return text.iter().rev().fold(0, |bits, byte| bits << 1 | u64::from(is_mark(*byte)));
    };
    let mut flags = [0; BLOCK];
    for (flag, byte) in flags.iter_mut().zip(block) {
        *flag = u8::from(is_mark(*byte));
    }
    // The product has the lowest bits of all eight bytes in its highest byte.
    let packed =
        |eight: &[u8; 8]| u64::from_le_bytes(*eight).wrapping_mul(0x0102_0408_1020_4080) >> 56;
    flags.as_chunks().0.iter().rev().fold(0, |bits, eight| bits << 8 | packed(eight))
}

/// Counts LF, CRLF and CR.
pub(crate) fn line_breaks(text: &[u8]) -> u64 {
    let lone_returns = memchr_iter(b'\r', text).filter(|at| text.get(at + 1) != Some(&b'\n'));
    (memchr_iter(b'\n', text).count() + lone_returns.count()) as u64
}
