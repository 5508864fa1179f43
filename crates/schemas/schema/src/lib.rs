//! The store of schemas, in metadata. Knows no protocol's messages, and never looks at a record.
//!
//! | module | owns |
//! |---|---|
//! | [`registry`] | subjects, their versions and ids, as Kafka's clients use them |
//! | [`topic`] | the versions of one topic, as Pulsar's clients use them |
//! | `definitions` | the stored definitions of both |
//! | `level` | the levels of compatibility of both |

mod definitions;
mod level;
pub mod registry;
pub mod topic;

pub use definitions::{DEFINITION_BYTES_MAX, Definitions, Digest};
pub use level::{Direction, Level};
