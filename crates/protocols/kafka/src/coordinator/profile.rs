//! Gives the coordinators' topics the default profile where an earlier release has weakened it.
//!
//! If the default waits for objects, releases up to 0.4.0 created these topics with the profile that does not. That looks
//! like an operator's choice, so a record in metadata says that it was undone once (docs/formats/consumer-offsets.md).

use thetis_catalog::config::PROFILE;
use thetis_catalog::{Catalog, CatalogError};
use thetis_meta::{Key, Write, keyspace, write_all};

fn key(topic: &str) -> Key {
    keyspace::CURRENT_PROFILES.key().text(topic)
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
        let put = Write::put(key(topic), keyspace::CURRENT_PROFILES.envelope.seal(&[]));
        write_all(&*catalog.environment().meta, vec![put])?;
    }
    Ok(())
}
