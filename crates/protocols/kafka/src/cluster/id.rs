//! The cluster id that clients are told. Made once, kept in metadata.

use thetis_catalog::{Catalog, Environment};
use thetis_meta::record::RecordKind;
use thetis_meta::{Key, MetaError, Refusal, update};

/// The envelope of the cluster id.
const CLUSTER_ID: RecordKind = RecordKind { kind: 0x0402, schema: 1 };

/// The cluster id, as metadata has it; 22 characters, as Apache Kafka's are.
pub(crate) fn cluster_id(catalog: &Catalog) -> Result<String, MetaError> {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let Environment { meta, entropy, .. } = catalog.environment();
    let key = Key::of("kafka").word("cluster-id");
    let random = || {
        let digit = |_| ALPHABET[(entropy.next_u64() >> 58) as usize];
        // On a command line, one that begins with `-` would be taken for a flag.
        Vec::from_iter((0_u32..).map(digit).skip_while(|it| *it == b'-').take(22))
    };
    update(&**meta, &key, &|value| {
        let opened = CLUSTER_ID.open(value.get_or_insert_with(|| CLUSTER_ID.seal(&random()))).ok();
        let text = opened.and_then(|(_, payload)| String::from_utf8(payload.to_vec()).ok());
        text.ok_or_else(|| {
            let what = "the record kafka/cluster-id is not text".to_owned();
            Refusal::Corrupt { what }.into()
        })
    })
}
