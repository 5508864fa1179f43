//! Gives the coordinators' topics the default profile where an earlier release has weakened it.
//!
//! If the default waits for objects, releases up to 0.4.0 created these topics with the profile that does not. That looks
//! like an operator's choice, so a record in metadata says that it was undone once (docs/formats/consumer-offsets.md).

use thetis_catalog::config::PROFILE;
use thetis_catalog::{Catalog, CatalogError};
use thetis_meta::record::RecordKind;
use thetis_meta::{Key, Write, write_all};

/// The envelope of that record, which has no payload.
const CURRENT: RecordKind = RecordKind { kind: 0x040a, schema: 1 };

fn key(topic: &str) -> Key {
    Key::of("kafka").word("own-profile").text(topic)
}

/// Removes the weaker profile from `topic`, unless an operator has set it under this release. Blocks.
pub(crate) fn upgrade(catalog: &Catalog, topic: &str) -> Result<(), CatalogError> {
    let default = catalog.defaults().typed().profile;
    if !default.awaits_copy() || catalog.environment().meta.get(&key(topic))?.is_some() {
        return Ok(());
    }
    let Some(found) = catalog.find(topic)? else { return Ok(()) };
    if found.configs().profile() == default.without_wait() {
        catalog.change_configs(found.id, &[(PROFILE, None)])?;
        tracing::info!(topic, profile = %default, "an internal topic has the default profile from now on");
    }
    mark_as_current(catalog, topic)
}

/// From now on, a weaker profile of `topic` is an operator's choice. Blocks.
pub(super) fn mark_as_current(catalog: &Catalog, topic: &str) -> Result<(), CatalogError> {
    if catalog.defaults().typed().profile.awaits_copy() {
        write_all(&*catalog.environment().meta, vec![Write::put(key(topic), CURRENT.seal(&[]))])?;
    }
    Ok(())
}
