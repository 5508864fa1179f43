//! Where readers get plain entries from. With the feature `convert`, those of Kafka and Pulsar are filtered and converted;
//! without it they stay as they are, and reading them is [`Error::Foreign`].

use std::sync::Arc;

#[cfg(feature = "convert")]
use thetis_isolation::{Committed, CommittedError};
use thetis_stream::{Read, Store, Stream};
use thetis_types::Offset;

use crate::error::Error;

/// A store as readers use it.
pub(crate) struct Source {
    pub(crate) store: Arc<Store>,
    #[cfg(feature = "convert")]
    committed: Committed,
}

impl Source {
    pub(crate) fn new(store: Arc<Store>) -> Source {
        Source {
            #[cfg(feature = "convert")]
            committed: Committed::without_broker(store.meta().clone(), store.clock().clone()),
            store,
        }
    }

    /// See [`Committed::read_plain`].
    #[cfg(feature = "convert")]
    pub(crate) fn read(
        &self,
        stream: &Stream,
        from: Offset,
        bytes_max: usize,
    ) -> Result<Read, Error> {
        self.committed.read_plain(stream, from, bytes_max).map_err(|error| match error {
            CommittedError::Read(error) => Error::Read(error),
            CommittedError::Meta(error) => Error::Meta(error),
            other => Error::Convert { kind: other.kind(), detail: other.to_string() },
        })
    }

    #[cfg(not(feature = "convert"))]
    pub(crate) fn read(
        &self,
        stream: &Stream,
        from: Offset,
        bytes_max: usize,
    ) -> Result<Read, Error> {
        Ok(stream.read(from, bytes_max)?)
    }
}
