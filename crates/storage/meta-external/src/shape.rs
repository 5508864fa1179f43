//! Counts the messages inside of a message before it is decoded: an empty one has two bytes on the wire, and up to a
//! hundred in memory.

use bytes::Buf as _;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// Messages in one answer. A watch of etcd that catches up sends 1000 transactions of 128 operations at once.
pub(crate) const ITEMS_MAX: usize = 1 << 18;
/// Levels of messages in messages. The deepest answer has five.
const DEPTH_MAX: usize = 8;

/// The tags of the fields that are lists of messages or lead to such, each with the shape of its message.
pub(crate) struct Shape(pub(crate) &'static [(u32, &'static Shape)]);

/// A message without lists.
pub(crate) static FLAT: Shape = Shape(&[]);

/// A message that comes from a store.
pub(crate) trait ResponseMessage: Message + Default {
    const SHAPE: &'static Shape = &FLAT;
}

impl ResponseMessage for () {}

impl Shape {
    /// How many messages are in `message`; `None` if it is none. Allocates nothing.
    pub(crate) fn count(&self, message: &[u8]) -> Option<usize> {
        self.count_at(0, message)
    }

    fn count_at(&self, depth: usize, mut message: &[u8]) -> Option<usize> {
        let mut count = 0;
        while message.has_remaining() {
            let (tag, kind) = decode_key(&mut message).ok()?;
            match self.0.iter().find(|(its, _)| *its == tag) {
                Some((_, shape)) if kind == WireType::LengthDelimited && depth < DEPTH_MAX => {
                    let length = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
                    count += 1 + shape.count_at(depth + 1, message.split_off(..length)?)?;
                }
                Some(_) => return None,
                None => skip_field(kind, tag, &mut message, DecodeContext::default()).ok()?,
            }
        }
        Some(count)
    }
}
