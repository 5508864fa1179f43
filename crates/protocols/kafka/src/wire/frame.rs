//! Frames: a length and that many bytes. Owns how they are cut out of what has arrived.

use bytes::{Buf, Bytes, BytesMut};

/// A frame that cannot be one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FrameError {
    /// A length below zero.
    #[error("frame length {0} is negative; the peer does not speak kafka")]
    Negative(i32),
    /// A length above the listener's limit.
    #[error("a frame of {bytes} bytes is over the limit of {max}")]
    TooLarge {
        /// Bytes announced.
        bytes: usize,
        /// Bytes allowed.
        max: usize,
    },
}

/// Cuts the first frame off `buffer`, without its length and without copying. `None` when it has
/// not arrived completely.
///
/// # Errors
/// [`FrameError`], as soon as the length has arrived; nothing is allocated for it.
pub fn split_frame(buffer: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>, FrameError> {
    let Some(length) = buffer.first_chunk::<4>() else { return Ok(None) };
    let length = i32::from_be_bytes(*length);
    let bytes = usize::try_from(length).map_err(|_negative| FrameError::Negative(length))?;
    if bytes > bytes_max {
        return Err(FrameError::TooLarge { bytes, max: bytes_max });
    }
    if buffer.len() - 4 < bytes {
        return Ok(None);
    }
    buffer.advance(4);
    Ok(Some(buffer.split_to(bytes).freeze()))
}

/// Bytes that are still to come of the frame that has begun in `buffer`, when [`split_frame`] has found none.
#[must_use]
pub fn missing(buffer: &BytesMut) -> usize {
    let length = buffer.first_chunk::<4>().map_or(0, |length| i32::from_be_bytes(*length));
    (4 + usize::try_from(length).unwrap_or(0)).saturating_sub(buffer.len())
}
