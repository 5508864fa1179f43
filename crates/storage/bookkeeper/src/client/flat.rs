//! BookKeeper's metadata in etcd or Oxia, as the driver of Apache Pulsar keeps it there: each node of the tree is a key.

use bytes::Bytes;
use thetis_meta_external::{ExternalError, PlainStore};

use super::outage::Outage;
use super::registry::Tree;
use super::{CONFLICTS_MAX, Error};

impl From<ExternalError> for Error {
    fn from(error: ExternalError) -> Error {
        Error::Away(format!("BookKeeper's metadata store is unavailable ({error})"))
    }
}

pub(super) struct Flat {
    pub(super) store: PlainStore,
    pub(super) outage: Outage,
}

impl Flat {
    /// Retries a call whose answer is lost. So a change may be refused because of its own first try.
    fn ask<T>(&self, call: impl Fn(&PlainStore) -> Result<T, ExternalError>) -> Result<T, Error> {
        loop {
            match call(&self.store) {
                Ok(answer) => {
                    self.outage.end();
                    return Ok(answer);
                }
                Err(error) if error.trouble.is_retryable() && self.outage.waits() => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

impl Tree for Flat {
    fn get(&self, path: &str) -> Result<Option<(Vec<u8>, i64)>, Error> {
        Ok(self.ask(|it| it.get(path))?.map(|it| (it.value.into(), it.version)))
    }

    fn adopt_marker(&self, path: &str) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.ask(|it| it.adopt_marker(path))?.map(Vec::from))
    }

    fn children(&self, path: &str) -> Result<Vec<String>, Error> {
        self.ask(|it| it.children(path))
    }

    fn put(&self, path: &str, value: &[u8], version: Option<i64>) -> Result<Option<i64>, Error> {
        // SUBTLE: bookies walk the tree from its root, and delete the ledgers that they do not find that way.
        for (end, _) in path.match_indices('/').skip(1).filter(|_| version.is_none()) {
            self.ask(|it| it.put(&path[..end], Bytes::new(), None))?;
        }
        self.ask(|it| it.put(path, Bytes::copy_from_slice(value), version))
    }

    fn delete(&self, path: &str) -> Result<(), Error> {
        self.ask(|it| it.delete(path))
    }

    /// A number belongs to the client that has replaced the counter's value for that time.
    fn count(&self, path: &str) -> Result<i64, Error> {
        for _ in 0..CONFLICTS_MAX {
            let before = self.ask(|it| it.get(path))?;
            let version = before.as_ref().map(|it| it.version);
            let done = self.ask(|it| it.put(path, Bytes::new(), version))?;
            if let (Some(before), Some(_)) = (before, done) {
                return Ok(before.changes.saturating_add(1));
            }
        }
        Err(Error::contended(path))
    }
}
