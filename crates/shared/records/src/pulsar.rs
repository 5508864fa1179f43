//! Messages of the Pulsar protocol, as producers send them and as they are stored: metadata, and a payload that may hold
//! several messages.
//!
//! ```text
//! 0x0e01 | u32 CRC-32C of what follows | u32 length | metadata | payload        the first two may be missing
//! ```

pub mod chunks;
pub mod client;
pub mod compacted;
mod content;
mod message;

pub use content::{ContentError, Single, check_count, payload, singles};
pub(crate) use content::{expanded_bytes, next_single, stored_payload, unbatched};
pub use message::{
    KeyValue, MessageError, Metadata, Parsed, SingleMetadata, build, in_transaction, metadata_of,
    parse, schema_version, transaction_of, with_schema_version,
};
pub(crate) use message::{
    batched, join, key_bytes, next_field, placeholder, put_schema_version, put_single, split,
};
