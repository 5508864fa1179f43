//! The library's trims, by a program's call or behind its readers.

use thetis_catalog::{Catalog, CatalogError, Topic, TrimCause};
use thetis_stream::Stream;
use thetis_types::Offset;

use crate::error::Error;

/// Trims under the settings that `topic` has now, and returns the new start.
pub(crate) fn trim(
    catalog: &Catalog,
    topic: &Topic,
    stream: &Stream,
    before: Offset,
    cause: TrimCause,
) -> Result<Offset, Error> {
    let current = catalog.get_by_id(topic.id);
    match catalog.partition(stream).trim(current.as_deref().unwrap_or(topic), before, cause) {
        // Programs match `Error::Stream`.
        Err(CatalogError::Stream(error)) => Err(error.into()),
        trimmed => Ok(trimmed?),
    }
}
