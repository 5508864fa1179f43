//! Records over HTTP. The node that a client asks checks rights and quotas; the leaders of the partitions do the work. No node
//! keeps anything between two requests: the position is in the cursor.
//!
//! | module | owns |
//! |---|---|
//! | `append`, `read`, `follow`, `download` | the routes; a search is a read with a filter |
//! | `leaders` | which node is asked for which partition |
//! | `bounds`, `scan` | a leader's part of reading |
//! | `filter`, `conditions`, `fields`, `literal` | which records a search returns |
//! | `found`, `cursor`, `preview` | pages, positions, and how a record is shown |
//! | `decode`, `encode` | between JSON and the bytes of a schema |
//! | `budget`, `pace` | what requests may take of connections, memory, quotas and time |
//! | `streamed` | responses that are sent piece by piece |

mod append;
mod bounds;
mod budget;
mod conditions;
mod cursor;
mod decode;
mod download;
mod encode;
mod fields;
mod filter;
mod follow;
mod found;
mod kept;
mod leaders;
mod literal;
mod pace;
mod preview;
mod read;
mod scan;
mod streamed;
mod types;

use axum::body::Bytes;

use super::Routes;
pub use bounds::Selection;
pub use download::ValueParams;
pub use encode::{EncodeParams, split_record_error};
pub use filter::Filter;
pub(super) use leaders::TopicRef;
pub use read::{ReadParams, SearchParams};

pub use append::{PartitionBatch, Producer};
pub use preview::PREVIEW_BYTES_MAX;
pub use types::*;

operations! {
    /// Append records
    APPEND_RECORDS: "POST /api/v1/topics/{topic}/records", [Write on Topic],
        append::append(append::AppendParams, NewRecords) -> AppendedRecords, calls [append::APPEND];
    /// Encode JSON with the topic's schemas, and store nothing
    pub ENCODE_RECORDS: "POST /api/v1/topics/{topic}/encode", [Write on Topic],
        encode::encode(EncodeParams, JsonRecords) -> EncodedRecords;
    /// Read committed records
    pub READ_RECORDS: "GET /api/v1/topics/{topic}/records", [Read on Topic],
        read::read(ReadParams) -> RecordPage, calls [bounds::BOUNDS, scan::SCAN];
    /// Search committed records, for about a second per request
    pub SEARCH_RECORDS: "GET /api/v1/topics/{topic}/search", [Read on Topic],
        read::search(SearchParams) -> RecordPage, calls [scan::SCAN_WHERE];
    /// Follow committed records as server-sent events
    FOLLOW_RECORDS: "GET /api/v1/topics/{topic}/follow", [Read on Topic],
        follow::follow(Selection) -> Bytes as follow::MEDIA_TYPE;
    /// Download the value of a record
    pub DOWNLOAD_VALUE: "GET /api/v1/topics/{topic}/partitions/{partition}/records/{offset}/value",
        [Read on Topic],
        download::download(ValueParams) -> Bytes as download::MEDIA_TYPE, calls [download::PIECE];
}
