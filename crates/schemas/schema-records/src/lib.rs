//! Records and their schemas, for all protocols (docs/concepts/schemas.md). `thetis_schema` stores the schemas, and
//! `thetis_records` converts the entries; this crate says which schema a record has, and what follows from that.
//!
//! | module | owns |
//! |---|---|
//! | `entries` | the records of an entry, also of a chunked message |
//! | `framing` | how a registry's serializer names a schema |
//! | `reader` | which schema a key or value has |
//! | `embedded` | the schemas that Kafka Connect writes into its JSON |
//! | `codecs`, `primitive` | the codec of a schema of either kind |
//! | `supply` | the memory and the time that decoding gets |
//! | `validate` | the setting `thetis.schema.validation` |
//! | `shared` | the setting `thetis.schema.shared` |
//! | `encode` | from JSON to a framed value |

mod codecs;
mod embedded;
mod encode;
mod entries;
mod framing;
mod primitive;
mod reader;
mod shared;
mod supply;
#[cfg(test)]
mod tests;
mod validate;

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use thetis_catalog::{Catalog, RecordSchemas, Topic, TopicId, ValidationError};
use thetis_schema::registry::{self, Registry};
use thetis_schema::topic::{SchemaError, SchemaPolicies, Schemas};
use thetis_schema_formats::{Budget, Codec};
use thetis_types::account::Account;
use thetis_types::recent::Recent;
use thetis_types::{Entry, Offset, StoredEntry, StreamId, turn};

use codecs::Codecs;
pub use codecs::{Identity, Schema};
pub use embedded::{Embedded, Payload};
pub use encode::Encoder;
pub use entries::{Record, visit, within_share};
pub use framing::Side;
pub use reader::{Field, Reader};
use shared::Links;
pub use shared::unlisted_id;

/// Bytes of each of the resolver's caches of schemas, and of each of the others.
const CACHE_BYTES_MAX: usize = 32 << 20;
const NOTES_BYTES_MAX: usize = 256 << 10;

/// How long producers and consumers go by what was read about a topic's versions. Only a deletion can make that wrong.
const TRUSTED_FOR: Duration = Duration::from_secs(1);

/// Why there is no answer now. The caller waits, and asks again.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unavailable(pub String);

impl Unavailable {
    fn of(why: impl fmt::Display) -> Unavailable {
        Unavailable(why.to_string())
    }
}

impl From<registry::Error> for Unavailable {
    fn from(error: registry::Error) -> Unavailable {
        Unavailable::of(error)
    }
}

impl From<SchemaError> for Unavailable {
    fn from(error: SchemaError) -> Unavailable {
        Unavailable::of(error)
    }
}

impl From<Unavailable> for SchemaError {
    fn from(Unavailable(why): Unavailable) -> SchemaError {
        SchemaError::Unavailable(why)
    }
}

/// Values, and when each was read from metadata.
type Dated<K, V> = Mutex<Recent<K, (V, Duration)>>;

/// Finds the schemas of records. A node has one. Its functions block unless they say otherwise.
pub struct Resolver {
    catalog: Arc<Catalog>,
    registry: Arc<Registry>,
    /// Whether the schemas of one topic are hidden from the users of another.
    has_acls: bool,
    account: Account,
    policies: OnceLock<Weak<dyn SchemaPolicies>>,
    codecs: Mutex<Recent<Identity, Arc<dyn Codec>>>,
    /// By the number of a Pulsar version; none for the latest.
    versions: Dated<(TopicId, Option<u64>), Codecs>,
    links: Dated<TopicId, Arc<Links>>,
    /// Pulsar versions that do not exist, and where the partition ended before that was read.
    missing: Dated<(StreamId, u64), Offset>,
    /// The topics of which a refusal was just logged.
    logged: Dated<TopicId, ()>,
}

impl Resolver {
    /// Puts the settings `thetis.schema.*` into effect, for as long as it exists. Reads nothing yet.
    #[must_use]
    pub fn new(
        catalog: Arc<Catalog>,
        registry: Arc<Registry>,
        has_acls: bool,
        account: Account,
    ) -> Arc<Resolver> {
        Arc::new_cyclic(|this: &Weak<Resolver>| {
            catalog.hooks.set_record_schemas(this.clone());
            registry.set_guard(this.clone());
            Resolver {
                catalog,
                registry,
                has_acls,
                account,
                policies: OnceLock::new(),
                codecs: Mutex::new(Recent::new(CACHE_BYTES_MAX)),
                versions: Mutex::new(Recent::new(CACHE_BYTES_MAX)),
                links: Mutex::new(Recent::new(CACHE_BYTES_MAX)),
                missing: Mutex::new(Recent::new(NOTES_BYTES_MAX)),
                logged: Mutex::new(Recent::new(NOTES_BYTES_MAX)),
            }
        })
    }

    /// Names who knows Pulsar's strategies. Only the first call counts. Does not block.
    pub fn set_policies(&self, policies: Weak<dyn SchemaPolicies>) {
        self.policies.get_or_init(|| policies);
    }

    /// What all decoding of records on this node is charged to. Take one for each batch or request. Does not block.
    #[must_use]
    pub fn budget(&self) -> Budget {
        supply::budget(&self.account)
    }

    fn now(&self) -> Duration {
        self.catalog.environment().clock.monotonic()
    }

    fn trusted<K: Ord + Clone, V: Clone>(&self, cache: &Dated<K, V>, key: &K) -> Option<V> {
        let now = self.now();
        cache.lock().get(key).filter(|(_, read)| now < *read + TRUSTED_FOR).map(|it| it.0.clone())
    }

    /// A topic's versions in Pulsar. Other clients must not wait for this thread's turn while it reads them.
    fn pulsar(&self, topic: TopicId) -> Schemas<'_> {
        turn::end_if(|| true);
        Schemas::of(&self.catalog, topic)
    }
}

impl RecordSchemas for Resolver {
    fn validate(&self, topic: &Topic, entry: &Entry) -> Result<(), ValidationError> {
        self.validate_entry(topic, entry)
    }

    fn kafka_batch(
        &self,
        topic: &Topic,
        stream: StreamId,
        entry: &StoredEntry,
        from: Offset,
    ) -> Result<Bytes, String> {
        self.for_kafka(topic, stream, entry, from).map_err(|Unavailable(why)| why)
    }
}
