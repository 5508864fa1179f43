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

use super::Routes;

pub use append::{PartitionBatch, Producer};
pub use preview::PREVIEW_BYTES_MAX;
pub use types::*;

pub(super) fn routes(routes: &mut Routes) {
    routes.add_with_body("POST /api/v1/topics/{topic}/records", "Append records", append::append);
    routes.add_with_body(
        "POST /api/v1/topics/{topic}/encode",
        "Encode JSON with the topic's schemas, and store nothing",
        encode::encode,
    );
    routes.add("GET /api/v1/topics/{topic}/records", "Read committed records", read::read);
    routes.add(
        "GET /api/v1/topics/{topic}/search",
        "Search committed records, for about a second per request",
        read::search,
    );
    routes.add_raw(
        "GET /api/v1/topics/{topic}/follow",
        "Follow committed records as server-sent events",
        follow::MEDIA_TYPE,
        follow::follow,
    );
    routes.add_raw(
        "GET /api/v1/topics/{topic}/partitions/{partition}/records/{offset}/value",
        "Download the value of a record",
        download::MEDIA_TYPE,
        download::download,
    );
    routes.serve(&append::APPEND);
    routes.serve(&bounds::BOUNDS);
    routes.serve(&scan::SCAN);
    routes.serve(&scan::SCAN_WHERE);
    routes.serve(&download::PIECE);
}
