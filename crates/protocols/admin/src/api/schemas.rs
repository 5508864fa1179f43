//! Schemas: the subjects of the registry, and the versions that Pulsar's clients give a topic. Both have the same routes
//! and types.

pub mod subjects;
pub mod topics;
mod types;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_types::ColdSort;
pub use types::{
    DeletedSchemas, INHERIT, SchemaCheck, SchemaDetail, SchemaHistory, SchemaOwner,
    SchemaReference, SchemaSettings, SchemaSummary, SchemaVersion,
};

use super::{Error, Listed, Page, Paging, Request, Routes};

operations! {
    include [subjects, topics];
    /// List the subjects, and the topics that have a Pulsar schema
    pub LIST_SCHEMAS: "GET /api/v1/schemas", [Describe on Topic].lists(),
        list(ListSchemas) -> Page<SchemaSummary>;
}

/// Which subjects and topics to list.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct ListSchemas {
    /// Only those whose names contain this.
    #[serde(default)]
    pub search: String,
    /// Also those whose versions are all soft-deleted.
    #[serde(default)]
    pub deleted: bool,
    /// Which page.
    #[serde(flatten)]
    pub paging: Paging,
}

fn list(
    request: &Request,
    ListSchemas { search, deleted, paging }: ListSchemas,
) -> Result<Page<SchemaSummary>, Error> {
    // A subject is summed up only when its page is asked for.
    let page = paging.page_of(request, |needed| {
        let (subjects, count) = subjects::names(request, &search, deleted, needed)?;
        let mut topics = topics::summaries(request)?;
        topics.retain(|it| it.name.contains(&search) && (deleted || it.versions > 0));
        let total = count + topics.len();
        let mut items = Vec::from_iter(subjects.into_iter().map(|name| (name, None)));
        items.extend(topics.into_iter().map(|it| (it.name.clone(), Some(it))));
        items.cold_sort_by(|a, b| a.0.cmp(&b.0));
        Ok(Listed { items, total, unanswered: Vec::new() })
    })?;
    subjects::viewing(request, |view| {
        let sum_up = |(name, known): &(String, Option<_>)| {
            known.clone().or_else(|| subjects::sum_up(view, name))
        };
        let items = page.items.iter().filter_map(sum_up).collect();
        Ok(page.with(items, Vec::new()))
    })
}

fn summary(kind: SchemaOwner, name: String, all: &[SchemaVersion]) -> Option<SchemaSummary> {
    let latest = all.iter().rfind(|it| !it.deleted).or(all.last())?.clone();
    Some(SchemaSummary {
        kind,
        name,
        versions: all.iter().filter(|it| !it.deleted).count(),
        latest,
    })
}

/// Parses and compares schemas, which may take long.
fn in_turn<T>(request: &Request, text_bytes: usize, work: impl FnOnce() -> T) -> T {
    tokio::runtime::Handle::current()
        .block_on(request.backend.clients.parse_schemas(text_bytes, work))
}

/// The value of a setting; `None` for [`INHERIT`].
fn choice<T>(text: &str, parse: fn(&str) -> Option<T>, names: &[&str]) -> Result<Option<T>, Error> {
    match parse(&text.replace('-', "_")) {
        None if !text.eq_ignore_ascii_case(INHERIT) => Err(Error::invalid(format!(
            "\"{text:.40}\" is not known; use {} or {INHERIT}",
            names.join(", ")
        ))),
        value => Ok(value),
    }
}
