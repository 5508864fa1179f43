//! The envelope of small objects that are read whole: what an object is, in which version, and whether
//! its payload is as it was written. Owns those twenty bytes; the payload belongs to whoever defines it.
//!
//! ```text
//!  0       8         10     12               16              20
//!  | magic | version | zero | crc of payload | crc of 0..16  | payload ...       little-endian, CRC32C
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// Bytes before the payload.
pub const ENVELOPE_BYTES: usize = 20;

/// A kind of small object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// Its first bytes, unlike those of any other kind.
    pub magic: [u8; 8],
    /// The newest version this build reads, and the one it writes; counted from one.
    pub version: u16,
}

/// An object that could not be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EnvelopeError {
    /// Cut, damaged, or another kind of object.
    #[error("it is damaged: {what}")]
    Damaged {
        /// What is wrong.
        what: &'static str,
    },
    /// Written by a newer version.
    #[error("it has version {found}, and this build reads up to {max}; use a newer one")]
    Newer {
        /// Its version.
        found: u16,
        /// The newest that is known here.
        max: u16,
    },
}

impl Envelope {
    /// The object with this payload.
    #[must_use]
    pub fn seal(self, payload: &[u8]) -> Bytes {
        let mut out = BytesMut::with_capacity(ENVELOPE_BYTES + payload.len());
        out.put_slice(&self.magic);
        out.put_u16_le(self.version);
        out.put_u16_le(0);
        out.put_u32_le(crc32c::crc32c(payload));
        out.put_u32_le(crc32c::crc32c(&out));
        out.put_slice(payload);
        out.freeze()
    }

    /// The payload of `object`, and the version it was written in.
    ///
    /// # Errors
    /// See [`EnvelopeError`].
    pub fn open(self, object: &Bytes) -> Result<(u16, Bytes), EnvelopeError> {
        let damaged = |what| Err(EnvelopeError::Damaged { what });
        if object.len() < ENVELOPE_BYTES {
            return damaged("it is too short");
        }
        let (header, mut crc) = object[..ENVELOPE_BYTES].split_at(ENVELOPE_BYTES - 4);
        if crc32c::crc32c(header) != crc.get_u32_le() {
            return damaged("checksum of the envelope differs");
        }
        let Some(mut fields) = header.strip_prefix(&self.magic) else {
            return damaged("it is another kind of object");
        };
        let (version, _zero) = (fields.get_u16_le(), fields.get_u16_le());
        if version > self.version {
            return Err(EnvelopeError::Newer { found: version, max: self.version });
        }
        let payload = object.slice(ENVELOPE_BYTES..);
        if crc32c::crc32c(&payload) != fields.get_u32_le() {
            return damaged("checksum of the payload differs");
        }
        Ok((version, payload))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_sealed_opens() {
        let kind = Envelope { magic: *b"THTSTEST", version: 2 };
        let object = kind.seal(b"payload");
        assert_eq!(kind.open(&object), Ok((2, Bytes::from_static(b"payload"))));
        let older = Envelope { version: 1, ..kind };
        assert_eq!(older.open(&object), Err(EnvelopeError::Newer { found: 2, max: 1 }));
        assert!(Envelope { magic: *b"THTSELSE", ..kind }.open(&object).is_err());
        for cut in 0..object.len() {
            assert!(kind.open(&object.slice(..cut)).is_err(), "cut at {cut}");
        }
        for bit in 0..object.len() * 8 {
            let mut flipped = object.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(kind.open(&flipped.into()).is_err(), "bit {bit}");
        }
    }
}
