//! The routes that read and search: one page for each request. A client cancels a search by not asking again.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_access::Limit;
use thetis_catalog::Topic;
use thetis_pattern::Finder;
use thetis_types::map_of;

use super::bounds::{Selection, Start};
use super::cursor::{Cursor, Kind};
use super::decode::Viewer;
use super::filter::Filter;
use super::found::{Found, Shape};
use super::scan::{self, Wanted};
use super::{RecordPage, ScanProgress, budget, leaders};
use crate::api::{Error, PAGE_ITEMS_MAX, Request};

const RECORDS_DEFAULT: usize = 100;

/// Which records to read.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ReadParams {
    /// Which records.
    #[serde(flatten)]
    pub selection: Selection,
    /// How many records at most; 100 by default. A page also ends at about 1 MiB.
    #[schemars(range(min = 1, max = PAGE_ITEMS_MAX))]
    pub limit: Option<usize>,
}

/// Which records to search, and for what.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct SearchParams {
    /// Which records.
    #[serde(flatten)]
    pub read: ReadParams,
    /// What to look for.
    #[serde(flatten)]
    pub filter: Filter,
}

pub(super) fn read(request: &Request, params: ReadParams) -> Result<RecordPage, Error> {
    page(request, params, None)
}

pub(super) fn search(request: &Request, params: SearchParams) -> Result<RecordPage, Error> {
    let _slot = budget::SEARCHES.take()?;
    // No leader is asked if there is nothing to search, and a wrong pattern is to be refused then, too.
    if params.read.selection.cursor.is_none() {
        budget::working(&request.backend, Finder::BYTES_MAX, || params.filter.compile().map(drop))?;
    }
    page(request, params.read, Some(params.filter))
}

fn page(
    request: &Request,
    params: ReadParams,
    filter: Option<Filter>,
) -> Result<RecordPage, Error> {
    let ReadParams { selection, limit } = params;
    let backend = &request.backend;
    let topic = backend.topic(&selection.topic)?;
    budget::await_quota(request, Limit::Consumed)?;
    let mut cursor = match &selection.cursor {
        Some(text) => Cursor::parse(&topic, text, [Kind::Forward, Kind::Backward])?,
        None => first_cursor(request, &topic, &selection)?,
    };
    let follow_cursor = selection.cursor.is_none().then(|| {
        let ends = cursor.left.iter().map(|(partition, left)| (*partition, left.end..left.end));
        Cursor::new(&topic, Kind::following(selection.partition), map_of(ends)).text()
    });

    let shape = Shape {
        limit: limit.unwrap_or(RECORDS_DEFAULT),
        is_backward: cursor.kind == Kind::Backward,
    };
    let viewer = Viewer::of(&request.caller);
    let wanted = Wanted { shape, preview_bytes: selection.preview_bytes(), filter, viewer };
    let found = leaders::with_retries(request, &topic, |topic| {
        let mut found = Found::default();
        for reply in scan::ask(backend, topic, cursor.left.clone(), &wanted) {
            found.merge(reply.result?, shape);
        }
        Ok(found)
    })?;
    budget::count(backend, &request.caller, Limit::Consumed, found.shown_bytes);

    cursor.left = found.left;
    cursor.left.retain(|_, left| !left.is_empty());
    let done = cursor.total.saturating_sub(cursor.offsets_left());
    Ok(RecordPage {
        items: found.records.into(),
        skipped: found.skipped,
        progress: ScanProgress { done, total: cursor.total },
        scanned_bytes: found.scanned_bytes,
        next_cursor: (!cursor.left.is_empty()).then(|| cursor.text()),
        follow_cursor,
    })
}

fn first_cursor(request: &Request, topic: &Topic, selection: &Selection) -> Result<Cursor, Error> {
    let (kind, start) = match selection.start(Start::Earliest)? {
        Start::Latest => (Kind::Backward, Start::Earliest),
        start => (Kind::Forward, start),
    };
    Ok(Cursor::new(topic, kind, selection.bounds(request, topic, start)?))
}
