//! The settings of a running node, with their origins.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Call, Error, Page, Paging, Request, Routes};

const SETTINGS: Call<(), Vec<NodeSetting>> =
    Call::new("settings", |backend, ()| Ok(backend.node.settings()));

operations! {
    /// List a node's settings, and where each comes from
    pub LIST_SETTINGS: "GET /api/v1/settings", [DescribeConfigs on Cluster],
        list(ListSettings) -> Page<NodeSetting>, calls [SETTINGS];
}

/// A setting of a node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NodeSetting {
    /// Its name.
    pub key: String,
    /// Its value.
    pub value: String,
    /// `default`, a file with its line, `env NAME` or `flag --NAME`.
    pub origin: String,
    /// The value that it has if it is not set.
    pub default: String,
    /// What it does.
    pub meaning: String,
}

/// Which settings to list.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct ListSettings {
    /// The node; by default the one that is asked.
    pub node: Option<u32>,
    /// Only settings whose names contain this.
    #[serde(default)]
    pub search: String,
    /// Which page.
    #[serde(flatten)]
    pub paging: Paging,
}

fn list(
    request: &Request,
    ListSettings { node, search, paging }: ListSettings,
) -> Result<Page<NodeSetting>, Error> {
    let backend = &request.backend;
    let mut settings = SETTINGS.on(backend, backend.node_or_this(node)?, &())?;
    settings.retain(|it| it.key.contains(&search));
    paging.page(settings, Vec::new())
}
