//! The cluster id that clients are told. Made once, kept in metadata.

use thetis_catalog::{Catalog, Environment};
use thetis_meta::{MetaError, Table, keyspace};

const CLUSTER_ID: Table<String> = Table::new(
    &keyspace::KAFKA_CLUSTER_ID,
    |id| id.as_bytes().to_vec(),
    |payload| String::from_utf8(payload.into()).map_err(|error| error.to_string()),
);

/// The cluster id, as metadata has it; 22 characters, as Apache Kafka's are.
pub(crate) fn cluster_id(catalog: &Catalog) -> Result<String, MetaError> {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let Environment { meta, entropy, .. } = catalog.environment();
    let random = || {
        let digit = |_| ALPHABET[(entropy.next_u64() >> 58) as usize];
        // On a command line, one that begins with `-` would be taken for a flag.
        String::from_iter(
            (0_u32..).map(digit).skip_while(|it| *it == b'-').take(22).map(char::from),
        )
    };
    CLUSTER_ID.update(&**meta, &CLUSTER_ID.key(), &|id| Ok(id.get_or_insert_with(random).clone()))
}
