//! Read, change and write of one record by compare-and-set, with a limit on the attempts (invariant BOUNDED).

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use crate::{Key, MetaError, MetaStore, Refusal, Write};

/// How often an update is tried. It loses only when another writer wins, so this many writers that start at once all succeed.
pub const UPDATE_ATTEMPTS_MAX: usize = 1_024;

/// Creates, changes or deletes a record atomically, and returns the result of `change`. That runs again if another writer was
/// faster. Writes nothing if it leaves the value as it is.
///
/// # Errors
/// That of `change` or of the store, or [`contended`].
pub fn update<T, E: From<MetaError>>(
    meta: &dyn MetaStore,
    key: &Key,
    change: &dyn Fn(&mut Option<Bytes>) -> Result<T, E>,
) -> Result<T, E> {
    for _ in 0..UPDATE_ATTEMPTS_MAX {
        let (before, version) = meta.get(key)?.map(|it| (it.value, it.version)).unzip();
        let mut value = before.clone();
        let result = change(&mut value)?;
        let write = match value {
            _ if value == before => return Ok(result),
            Some(value) => Write::put(key.clone(), value),
            None => Write::delete(key.clone()),
        };
        if meta.write(write.if_unchanged(version))?.done().is_some() {
            return Ok(result);
        }
    }
    Err(contended(key).into())
}

/// The retryable error of a writer that has lost [`UPDATE_ATTEMPTS_MAX`] times.
#[must_use]
pub fn contended(key: &Key) -> MetaError {
    let why = format!(
        "{key} was not changed, because other writers came first {UPDATE_ATTEMPTS_MAX} times"
    );
    Refusal::Unavailable { cause: Arc::new(io::Error::other(why)) }.into()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use thetis_types::clock::ManualClock;
    use thetis_types::{ErrorKind, Outcome};

    use super::*;
    use crate::MemoryStore;

    #[test]
    fn an_update_builds_on_the_winner_until_its_limit() {
        let (meta, key) = (MemoryStore::new(Arc::new(ManualClock::default())), Key::of("a"));
        let lose = |times: usize| {
            let left = Cell::new(times);
            update::<_, MetaError>(&meta, &key, &|value| {
                if left.replace(left.get().saturating_sub(1)) > 0 {
                    let _ = meta.write(Write::put(key.clone(), "theirs"))?;
                }
                Ok(value.replace("ours".into()))
            })
        };
        let error = lose(UPDATE_ATTEMPTS_MAX).unwrap_err();
        assert_eq!(
            (error.kind(), error.outcome()),
            (ErrorKind::Unavailable, Outcome::NotCommitted)
        );
        assert_eq!(lose(UPDATE_ATTEMPTS_MAX - 1).unwrap().unwrap(), "theirs");
        let stored = meta.get(&key).unwrap();
        assert_eq!(lose(0).unwrap().unwrap(), "ours");
        assert_eq!(meta.get(&key).unwrap(), stored, "an unchanged value is not written");
        update::<_, MetaError>(&meta, &key, &|value| Ok(value.take())).unwrap();
        assert_eq!(meta.get(&key).unwrap(), None);
    }
}
