//! The cluster id that clients are told. Made once, kept in metadata.

use thetis_catalog::{Catalog, Environment};
use thetis_meta::record::RecordKind;
use thetis_meta::{Condition, Key, MetaError, Refusal, Write};

/// The envelope of the cluster id.
const CLUSTER_ID: RecordKind = RecordKind { kind: 0x0402, schema: 1 };

/// The cluster id, as metadata has it; 22 characters, as Apache Kafka's are.
pub(crate) fn cluster_id(catalog: &Catalog) -> Result<String, MetaError> {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let Environment { meta, entropy, .. } = catalog.environment();
    let key = Key::of("kafka").word("cluster-id");
    loop {
        if let Some(stored) = meta.get(&key)? {
            let opened = CLUSTER_ID.open(&stored.value).ok();
            let text = opened.and_then(|(_, payload)| String::from_utf8(payload.to_vec()).ok());
            return text.ok_or_else(|| {
                let what = "the record kafka/cluster-id is not text".to_owned();
                Refusal::Corrupt { what }.into()
            });
        }
        let digit = |_| char::from(ALPHABET[(entropy.next_u64() >> 58) as usize]);
        let made: String = (0..22).map(digit).collect();
        // On a command line it would be taken for a flag.
        if made.starts_with('-') {
            continue;
        }
        let put = Write::put(key.clone(), CLUSTER_ID.seal(made.as_bytes()));
        // Another node may have been first; the next round reads what is stored.
        let _ = meta.write(put.only_if(Condition::Absent))?;
    }
}
