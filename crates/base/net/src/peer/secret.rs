//! The secret that the nodes of a cluster share, and the proofs made with it. The secret itself is never sent.

use std::fmt;

use ring::hmac;

/// Bytes that a secret has at least. A recorded greeting lets an eavesdropper try guesses at leisure.
pub const SECRET_BYTES_MIN: usize = 16;

/// Bytes of a proof: HMAC-SHA256.
pub(super) const PROOF_BYTES: usize = 32;

/// A shared secret.
#[derive(Clone)]
pub struct Secret(hmac::Key);

/// A secret that could be guessed.
#[derive(Debug, thiserror::Error)]
#[error("the secret has {0} bytes, and needs at least {SECRET_BYTES_MIN}")]
pub struct ShortSecret(usize);

/// Which end of a connection gives a proof. It is signed too, so that a proof cannot be sent back as the other end's.
#[derive(Clone, Copy)]
pub(super) enum End {
    Connecting = 1,
    Accepting = 2,
}

impl Secret {
    /// The secret with these bytes.
    ///
    /// # Errors
    /// There are fewer than [`SECRET_BYTES_MIN`].
    pub fn new(bytes: &[u8]) -> Result<Secret, ShortSecret> {
        if bytes.len() < SECRET_BYTES_MIN {
            return Err(ShortSecret(bytes.len()));
        }
        Ok(Secret(hmac::Key::new(hmac::HMAC_SHA256, bytes)))
    }

    /// The proof of one end. `exchange` has the random bytes of both ends, so a proof fits one connection only.
    pub(super) fn prove(&self, end: End, exchange: &[u8]) -> hmac::Tag {
        hmac::sign(&self.0, &signed(end, exchange))
    }

    pub(super) fn is_proven(&self, end: End, exchange: &[u8], proof: &[u8]) -> bool {
        hmac::verify(&self.0, &signed(end, exchange), proof).is_ok()
    }
}

fn signed(end: End, exchange: &[u8]) -> Vec<u8> {
    [&[end as u8], exchange].concat()
}

impl fmt::Debug for Secret {
    /// Nothing of the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}
