//! The cipher of the connections alone, which together with `tcp` bounds the speed of bulk.

use std::hint::black_box;
use std::time::Instant;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use rivals_harness::{Outcome, Sample, Unit};

use super::bench::{BULK_BYTES, Bench, Scale};

/// Encrypts the messages of `remote_bulk_1MiB` in place, on one core.
pub(super) fn measure(bench: Bench, scale: &Scale) -> Outcome<Vec<Sample>> {
    if bench != Bench::RemoteBulk1MiB {
        return Ok(Vec::new());
    }
    let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &[1; 32])?);
    let (mut message, clock) = (vec![7; BULK_BYTES], Instant::now());
    for _ in 0..scale.bulk {
        // Nothing is sent, so the nonce may repeat.
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        black_box(&key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut message)?);
    }
    let gigabytes = scale.bulk as f64 * BULK_BYTES as f64 / 1e9;
    Ok(vec![Sample::new(gigabytes / clock.elapsed().as_secs_f64(), Unit::GigabytesPerSecond)])
}
