//! What a second site needs of a topic besides its records (docs/formats/links.md): read-only settings that DescribeConfigs
//! shows only when they are asked for by name. Each is JSON, in pieces that fit a string of the protocol.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thetis_catalog::{Format, Level, SitePart, Topic};

use super::is_named;
use super::status::read_only;
use crate::broker::Broker;
use crate::error_codes::{Fault, storage_fault};
use crate::wire::{DescribeConfigsResource, DescribedConfig, STRING_BYTES_MAX};

/// The name by which a link asks for a [`Site`].
pub const SITE: &str = "thetis.site";

/// The setting of a broker that has the policies of all tenants and namespaces.
pub const SITE_SPACES: &str = "thetis.site.spaces";

/// A topic as the catalog has it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Site {
    /// The form of its entries.
    pub format: Format,
    /// The settings that it sets itself.
    pub configs: BTreeMap<String, String>,
}

/// Nothing while the cluster may have a node that would convert entries for a link. Blocks.
pub(super) fn if_asked(
    broker: &Broker,
    topic: &Topic,
    resource: &DescribeConfigsResource,
) -> Result<Vec<DescribedConfig>, Fault> {
    let is_asked =
        |key: &str| is_named(resource, key) && broker.catalog.view().level >= Level::NEW_SETTINGS;
    let mut configs = Vec::new();
    if is_asked(SITE) {
        let site = Site { format: topic.format, configs: topic.configs().set().clone() };
        configs.extend(pieces(SITE, &site));
    }
    for part in SitePart::ALL.into_iter().filter(|part| is_asked(part.key())) {
        let exported =
            broker.catalog.hooks.site_state().map(|it| it.export(topic, part)).transpose();
        let exported = exported.map_err(storage_fault)?;
        configs.extend(pieces(part.key(), &exported));
    }
    Ok(configs)
}

/// Blocks.
pub(super) fn spaces_if_asked(
    broker: &Broker,
    resource: &DescribeConfigsResource,
) -> Result<Vec<DescribedConfig>, Fault> {
    let is_asked = is_named(resource, SITE_SPACES);
    let Some(site) = broker.catalog.hooks.site_state().filter(|_| is_asked) else {
        return Ok(Vec::new());
    };
    let spaces = site.spaces().map_err(storage_fault)?;
    Ok(pieces(SITE_SPACES, &spaces))
}

fn pieces(name: &str, value: &impl Serialize) -> Vec<DescribedConfig> {
    let json = serde_json::to_string(value).expect("text and numbers are always JSON");
    let (mut rest, mut pieces) = (&json[..], Vec::new());
    while !rest.is_empty() {
        let (piece, after) = rest.split_at(rest.floor_char_boundary(STRING_BYTES_MAX));
        pieces.push(DescribedConfig { config_type: 0, ..read_only(name, piece.to_owned()) });
        rest = after;
    }
    pieces
}
