//! A node's membership in a cluster whose metadata is in the store of `metadata.url`. Owns that a data directory is used
//! only with the metadata that it belongs to (docs/formats/external-metadata.md).

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thetis::SystemEntropy;
use thetis_meta::replica::{Founding, Replica};
use thetis_meta::{
    EMBEDDED_FILE, Key, KeyRange, MetaError, MetaStore, PAGE_ITEMS_MAX, Refusal, Write, keyspace,
    update,
};
use thetis_meta_external::{ExternalError, ExternalStore, StoreId, StoreUrl, Trouble};
use thetis_types::clock::Entropy;

use super::JOURNAL;
use super::origin::Origin;
use crate::Error;
use crate::startup::Startup;

/// What a data directory belongs to. It is kept where a member of the built-in metadata has its position, so that the
/// library and all commands refuse the directory as they refuse such a member's.
#[derive(Serialize, Deserialize)]
struct Binding {
    store: u64,
    name: u64,
    /// Where the store was at first. Only for messages: it may move.
    url: String,
}

/// A node that is known to an external store.
pub(crate) struct Membership {
    pub(crate) store: Arc<ExternalStore>,
    pub(crate) url: StoreUrl,
    /// Names the node for ever.
    pub(crate) name: u64,
    address: String,
    /// Keeps other processes out of the directory.
    _lock: Replica,
}

impl Membership {
    /// Joins with an empty directory, or comes back. No other node that runs has the same `address`.
    pub(crate) fn begin(
        data: &Path,
        url: &StoreUrl,
        address: String,
        startup: &Startup,
    ) -> Result<Membership, Error> {
        let found = bound(data)?;
        let binding = found.as_ref().map(|(_, binding)| binding);
        let store = Arc::new(connect(data, url, binding, startup)?);
        let name = found.as_ref().map_or_else(|| SystemEntropy.next_u64(), |(_, it)| it.name);
        let key = members().number(name);
        if found.is_some() && patiently(startup, || store.get(&key))?.is_none() {
            let why = format!("the node of {} was removed from the cluster", data.display());
            return Err(failed(why).hint("start it with an empty data directory. But if the metadata is from a backup that is older than this node, \
                 keep the directory, and restore a newer backup"));
        }
        let lock = match found {
            Some((lock, _)) => lock,
            None => {
                // Before the binding: a directory that is bound and has no such record was removed.
                let _ =
                    patiently(startup, || store.write(Write::put(key.clone(), address.clone())))?;
                Origin::Joined.write(data)?;
                bind(data, &Binding { store: store.id().0, name, url: url.place().to_owned() })?
            }
        };
        Ok(Membership { store, url: url.clone(), name, address, _lock: lock })
    }

    /// Writes this node's address, unless the node was removed. Call it only once the cluster has accepted this process: a
    /// copy of a running node must leave nothing behind.
    pub(crate) fn record_address(&self) -> Result<(), MetaError> {
        update(&*self.store, &members().number(self.name), &|value| {
            if let Some(address) = value {
                *address = self.address.clone().into();
            }
            Ok(())
        })
    }

    /// The names of other nodes that had this one's address.
    pub(crate) fn replaced(&self) -> Result<Vec<u64>, MetaError> {
        let all = self.store.range(&KeyRange::under(members()), PAGE_ITEMS_MAX)?.items;
        let here = all.iter().filter(|item| item.stored.value == self.address);
        let names = here.filter_map(|item| item.key.number_under(&members()));
        Ok(names.filter(|name| *name != self.name).collect())
    }

    pub(crate) fn remove(&self, name: u64) -> Result<(), MetaError> {
        self.store.write(Write::delete(members().number(name))).map(drop)
    }
}

/// Refuses a directory that belongs to an external store.
pub(crate) fn check_unbound(data: &Path) -> Result<(), Error> {
    // The file of a member of the built-in metadata may take long to open.
    if data.join(thetis_raft::LOG_FILE).exists() {
        return Ok(());
    }
    let Ok(Some((_, Binding { url, .. }))) = bound(data) else { return Ok(()) };
    let failure = failed(format!("{} belongs to the metadata in {url}", data.display()));
    Err(failure.hint("name that store with --metadata URL"))
}

/// Repeats a call that does no harm if it is made twice, until the store has answered it.
fn patiently<T>(startup: &Startup, call: impl Fn() -> Result<T, MetaError>) -> Result<T, Error> {
    loop {
        match call() {
            Err(
                MetaError::Unknown { cause } | MetaError::Refused(Refusal::Unavailable { cause }),
            ) if cause
                .downcast_ref()
                .is_some_and(|it: &ExternalError| it.trouble.is_retryable()) =>
            {
                startup.pause(&format!("the metadata store: {cause}"))?;
            }
            answer => return answer.map_err(failed),
        }
    }
}

fn members() -> Key {
    keyspace::EXTERNAL_MEMBERS.key()
}

fn failed(why: impl Display) -> Error {
    Error::failed(format!("metadata.url: {why}"))
}

fn has_own_metadata(data: &Path) -> Error {
    failed(format!(
        "{} belongs to other metadata, which cannot be moved to this store",
        data.display()
    ))
    .hint("start this node without metadata.url, or name an empty directory with --data DIR")
}

/// What the directory belongs to; `None` if no node has stored anything in it.
fn bound(data: &Path) -> Result<Option<(Replica, Binding)>, Error> {
    match data.join(EMBEDDED_FILE).exists().then(|| Replica::open(data)) {
        Some(Ok(file)) => {
            let binding = serde_json::from_slice(&file.position().map_err(failed)?);
            Ok(Some((file, binding.map_err(|_| has_own_metadata(data))?)))
        }
        None | Some(Err(MetaError::Refused(Refusal::OfNoMember))) => {
            let mut entries = std::fs::read_dir(data).into_iter().flatten().flatten();
            match entries.any(|entry| entry.file_name().to_string_lossy().starts_with(JOURNAL)) {
                true => Err(has_own_metadata(data)),
                false => Ok(None),
            }
        }
        Some(Err(error)) => Err(failed(error)),
    }
}

fn bind(data: &Path, binding: &Binding) -> Result<Replica, Error> {
    std::fs::create_dir_all(data)
        .map_err(|error| failed(format!("could not create {}: {error}", data.display())))?;
    let position = serde_json::to_vec(binding).expect("numbers and strings are always JSON");
    Replica::claim(data, Founding::Empty, &position)
        .and_then(|()| Replica::open(data))
        .map_err(failed)
}

fn connect(
    data: &Path,
    url: &StoreUrl,
    binding: Option<&Binding>,
    startup: &Startup,
) -> Result<ExternalStore, Error> {
    loop {
        let opened = match binding {
            Some(binding) => ExternalStore::open(url, StoreId(binding.store)),
            None => ExternalStore::open_or_create(url, StoreId(SystemEntropy.next_u64())),
        };
        match (opened, binding) {
            (Ok(store), _) => return Ok(store),
            (Err(error), _) if error.trouble.is_retryable() => {
                startup.pause(&format!("the metadata store: {error}"))?;
            }
            (Err(error), Some(binding)) if matches!(error.trouble, Trouble::Foreign) => {
                return Err(failed(error).hint(format!(
                    "{} belongs to the metadata that was in {}, and its records are untouched; name that store, or restore it",
                    data.display(),
                    binding.url
                )));
            }
            (Err(error), _) => return Err(failed(error)),
        }
    }
}
