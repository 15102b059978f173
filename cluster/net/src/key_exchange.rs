//! X25519 for the handshake, by the `curve25519-dalek` that libp2p's keys need anyway.
//!
//! Snow gets its cipher, hash and randomness from ring. Its own X25519 comes with another version of the
//! curve, and with a cipher and a hash that would never be used.

use curve25519_dalek::MontgomeryPoint;
use snow::Error;
use snow::params::{CipherChoice, DHChoice, HashChoice};
use snow::resolvers::{CryptoResolver, RingResolver};
use snow::types::{Cipher, Dh, Hash, Random};
use zeroize::Zeroizing;

const KEY_BYTES: usize = 32;

/// The primitives of the handshake.
pub(super) struct Primitives;

#[derive(Default)]
struct X25519 {
    private: Zeroizing<[u8; KEY_BYTES]>,
    public: MontgomeryPoint,
}

impl CryptoResolver for Primitives {
    fn resolve_dh(&self, choice: &DHChoice) -> Option<Box<dyn Dh>> {
        (*choice == DHChoice::Curve25519).then(|| Box::new(X25519::default()) as _)
    }

    fn resolve_rng(&self) -> Option<Box<dyn Random>> {
        RingResolver.resolve_rng()
    }

    fn resolve_hash(&self, choice: &HashChoice) -> Option<Box<dyn Hash>> {
        RingResolver.resolve_hash(choice)
    }

    fn resolve_cipher(&self, choice: &CipherChoice) -> Option<Box<dyn Cipher>> {
        RingResolver.resolve_cipher(choice)
    }
}

impl Dh for X25519 {
    fn name(&self) -> &'static str {
        "25519"
    }

    fn pub_len(&self) -> usize {
        KEY_BYTES
    }

    fn priv_len(&self) -> usize {
        KEY_BYTES
    }

    /// The key is one that `generate` has made, so it has the right length.
    fn set(&mut self, private: &[u8]) {
        self.private.copy_from_slice(private);
        self.public = MontgomeryPoint::mul_base_clamped(*self.private);
    }

    fn generate(&mut self, random: &mut dyn Random) -> Result<(), Error> {
        let mut private = Zeroizing::new([0; KEY_BYTES]);
        random.try_fill_bytes(&mut *private)?;
        self.set(&*private);
        Ok(())
    }

    fn pubkey(&self) -> &[u8] {
        self.public.as_bytes()
    }

    fn privkey(&self) -> &[u8] {
        &*self.private
    }

    /// Snow passes buffers that are longer than a key.
    fn dh(&self, public: &[u8], secret: &mut [u8]) -> Result<(), Error> {
        let public = MontgomeryPoint(*public.first_chunk().ok_or(Error::Dh)?);
        let shared = Zeroizing::new(public.mul_clamped(*self.private).to_bytes());
        // A key of low order gives this secret, whatever the other key is.
        if shared.iter().fold(0, |any, byte| any | byte) == 0 {
            return Err(Error::Dh);
        }
        *secret.first_chunk_mut().ok_or(Error::Dh)? = *shared;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;

    use super::*;

    #[test]
    fn keys_and_secret_are_those_of_rfc_7748() {
        let bytes = |hex: &str| HEXLOWER.decode(hex.as_bytes()).unwrap();
        let (mut ours, mut secret) = (X25519::default(), [0; KEY_BYTES]);
        ours.set(&bytes("77076d0a7318a57d3c16c17251b26645df4c2f87ebc0992ab177fba51db92c2a"));
        let theirs = bytes("de9edb7d7b7dc1b4d35b61c2ece435373f8343c85b78674dadfc7e146f882b4f");
        ours.dh(&theirs, &mut secret).unwrap();
        assert_eq!(
            [ours.pubkey(), &secret].map(|it| HEXLOWER.encode(it)),
            [
                "8520f0098930a754748b7ddcb43ef75a0dbf3a0d26381af4eba4a98eaa9b4e6a",
                "4a5d9d5ba4ce2de1728e3bf480350f25e07e21c947d19e3376f09b3c1e161742"
            ]
        );
    }

    #[test]
    fn a_key_of_low_order_is_refused() {
        let (mut ours, mut secret) = (X25519::default(), [0; KEY_BYTES]);
        ours.set(&[7; KEY_BYTES]);
        for first in [0, 1] {
            let mut theirs = [0; KEY_BYTES];
            theirs[0] = first;
            assert_eq!(ours.dh(&theirs, &mut secret), Err(Error::Dh));
        }
    }
}
