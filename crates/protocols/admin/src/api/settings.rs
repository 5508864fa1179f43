//! The settings of a running node, with their origins.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Call, Error, Page, Paging, Request, Routes};

const SETTINGS: Call<(), Vec<NodeSetting>> =
    Call::new("settings", |backend, ()| Ok(backend.node.settings()));

pub(super) fn routes(routes: &mut Routes) {
    routes.add("GET /api/v1/settings", "List a node's settings, and where each comes from", list);
    routes.serve(&SETTINGS);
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

#[derive(Deserialize, JsonSchema)]
struct List {
    /// The node; by default the one that is asked.
    node: Option<u32>,
    /// Only settings whose names contain this.
    #[serde(default)]
    search: String,
    #[serde(flatten)]
    paging: Paging,
}

fn list(
    request: &Request,
    List { node, search, paging }: List,
) -> Result<Page<NodeSetting>, Error> {
    let backend = &request.backend;
    let mut settings = SETTINGS.on(backend, backend.node_or_this(node)?, &())?;
    settings.retain(|it| it.key.contains(&search));
    paging.page(settings, Vec::new())
}
