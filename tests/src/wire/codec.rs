//! The bodies of requests and responses as bytes. `kafka-protocol` encodes and decodes whole messages; single fields
//! are for tests of malformed requests, and for those that look at a response's layout.

use bytes::{Buf as _, BufMut as _, Bytes};
use kafka_protocol::protocol::{Decodable, Encodable};

/// The body of a request.
#[derive(Debug, Default, Clone)]
pub struct Writer {
    /// What was written so far.
    pub bytes: Vec<u8>,
}

impl Writer {
    /// An empty body.
    #[must_use]
    pub fn new() -> Writer {
        Writer::default()
    }

    /// A whole message.
    ///
    /// # Panics
    /// When it has a field that the version lacks.
    #[must_use]
    pub fn of(message: &impl Encodable, version: i16) -> Writer {
        let mut bytes = Vec::new();
        message.encode(&mut bytes, version).expect("the message fits its version");
        Writer { bytes }
    }

    /// Two bytes.
    pub fn i16(&mut self, value: i16) -> &mut Writer {
        self.bytes.put_i16(value);
        self
    }

    /// Four bytes.
    pub fn i32(&mut self, value: i32) -> &mut Writer {
        self.bytes.put_i32(value);
        self
    }

    /// Eight bytes.
    pub fn i64(&mut self, value: i64) -> &mut Writer {
        self.bytes.put_i64(value);
        self
    }

    /// The count of an array's elements, four bytes.
    pub fn count(&mut self, count: usize) -> &mut Writer {
        self.i32(i32::try_from(count).expect("a test's array is small"))
    }

    /// A string with two bytes of length; `None` is null.
    pub fn string(&mut self, value: Option<&str>) -> &mut Writer {
        let Some(text) = value else { return self.i16(-1) };
        self.i16(i16::try_from(text.len()).expect("a test's string is short"));
        self.bytes.put_slice(text.as_bytes());
        self
    }

    /// Bytes with four bytes of length.
    pub fn blob(&mut self, value: &[u8]) -> &mut Writer {
        self.count(value.len()).bytes.put_slice(value);
        self
    }
}

/// The unread part of a response. Reading past the end is a malformed response, hence a panic.
#[derive(Debug)]
pub struct Reader(Bytes);

impl Reader {
    /// Reads from the first byte on.
    #[must_use]
    pub fn new(bytes: Vec<u8>) -> Reader {
        Reader(bytes.into())
    }

    /// A whole message.
    ///
    /// # Panics
    /// When it is malformed.
    pub fn message<M: Decodable>(&mut self, version: i16) -> M {
        M::decode(&mut self.0, version).expect("the response is well formed")
    }

    /// Whether all was read.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The next bytes.
    pub fn raw(&mut self, count: usize) -> Vec<u8> {
        self.0.split_to(count).into()
    }

    /// Two bytes.
    pub fn i16(&mut self) -> i16 {
        self.0.get_i16()
    }

    /// Four bytes.
    pub fn i32(&mut self) -> i32 {
        self.0.get_i32()
    }

    /// The count of an array's elements; a null array has none.
    pub fn count(&mut self) -> usize {
        usize::try_from(self.i32()).unwrap_or(0)
    }

    /// A count below 127 in the compact form; null is 0.
    ///
    /// # Panics
    /// When it is larger.
    pub fn compact_count(&mut self) -> usize {
        let byte = self.0.get_u8();
        assert!(byte < 0x80, "the count has several bytes");
        usize::from(byte).saturating_sub(1)
    }

    /// A string; a null one is `None`.
    pub fn string(&mut self) -> Option<String> {
        let length = usize::try_from(self.i16()).ok()?;
        Some(String::from_utf8(self.raw(length)).expect("a string is UTF-8"))
    }
}
