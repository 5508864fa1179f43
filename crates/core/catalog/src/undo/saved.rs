//! Copies of the records that were under the name of a kept topic: saved at its deletion, dropped by a revocation, and put back
//! by a restore.
//!
//! A copy is not atomic with a revocation of its source. So whoever copies looks at the source again afterwards.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use thetis_meta::{
    Component, Guard, Key, MetaError, MetaStore, PAGE_ITEMS_MAX, Versioned, Write, items, keyspace,
    write_all,
};

use crate::{CatalogError, KeptTopic};

/// What the deletion has done with the record of which a copy is saved.
#[derive(Clone, Copy)]
pub(crate) enum Saved {
    /// A restore puts it back.
    Removed,
    /// It is an ACL that has outlived the topic. A restore keeps it from going with a successor.
    Left,
}

impl Saved {
    fn word(self) -> &'static str {
        match self {
            Saved::Removed => "keys",
            Saved::Left => "left",
        }
    }
}

impl KeptTopic {
    /// Saves the records of those `keys` that exist.
    pub(crate) fn save_keys(
        &self,
        meta: &dyn MetaStore,
        kind: Saved,
        keys: &[Key],
        guard: &Guard,
    ) -> Result<(), MetaError> {
        let copy_of = |key: &Key| self.state_key(kind.word()).bytes(key.as_bytes());
        for keys in keys.chunks(PAGE_ITEMS_MAX) {
            let (mut copied, mut puts) = (Vec::new(), Vec::new());
            for (key, stored) in keys.iter().zip(meta.get_all(keys)?) {
                if let Some(Versioned { value, .. }) = stored {
                    copied.push(key.clone());
                    puts.push(Write::put(copy_of(key), value).guarded_by(guard.clone()));
                }
            }
            if copied.is_empty() {
                continue;
            }
            write_all(meta, puts)?;
            let revoked = copied.iter().zip(meta.get_all(&copied)?).filter(|it| it.1.is_none());
            let deletes = revoked.map(|it| Write::delete(copy_of(it.0)).guarded_by(guard.clone()));
            write_all(meta, deletes.collect())?;
        }
        Ok(())
    }

    /// The saved records, by their original keys.
    pub(crate) fn saved(
        &self,
        meta: &dyn MetaStore,
        kind: Saved,
    ) -> Result<BTreeMap<Key, Bytes>, CatalogError> {
        let mut saved = BTreeMap::new();
        for item in items(meta, self.state_key(kind.word())) {
            let item = item?;
            let key = match item.key.components().pop() {
                Some(Component::Bytes(key)) => Key::decode(&key).ok(),
                _ => None,
            };
            let odd = || CatalogError::Record { detail: format!("{} names no key", item.key) };
            saved.insert(key.ok_or_else(odd)?, item.stored.value);
        }
        Ok(saved)
    }

    /// The keys of the ACLs that its deletion has left on the name, and that nobody has revoked since.
    pub(crate) fn outliving_acls(
        &self,
        meta: &dyn MetaStore,
    ) -> Result<BTreeSet<Key>, CatalogError> {
        Ok(self.saved(meta, Saved::Left)?.into_keys().collect())
    }

    /// Puts back what the deletion has removed from the name. Returns the keys.
    pub(super) fn put_back(
        &self,
        meta: &dyn MetaStore,
        guard: &Guard,
    ) -> Result<Vec<Key>, CatalogError> {
        let saved = self.saved(meta, Saved::Removed)?;
        let keys = Vec::from_iter(saved.keys().cloned());
        let put = |(key, value)| Write::put(key, value).guarded_by(guard.clone());
        write_all(meta, saved.into_iter().map(put).collect())?;
        let still_saved = self.saved(meta, Saved::Removed)?;
        let revoked = keys.iter().filter(|key| !still_saved.contains_key(key));
        let deletes = revoked.map(|key| Write::delete(key.clone()).guarded_by(guard.clone()));
        write_all(meta, deletes.collect())?;
        Ok(keys)
    }
}

/// Drops the copies of the keys that are revoked, for all kept topics. Returns those that a restore would have put back.
pub(super) fn drop_revoked(
    meta: &dyn MetaStore,
    is_revoked: &dyn Fn(&Key) -> bool,
    dry_run: bool,
) -> Result<Vec<Key>, MetaError> {
    let (mut revoked, mut writes) = (Vec::new(), Vec::new());
    for item in items(meta, keyspace::KEPT_STATE.key()) {
        let item = item?;
        if let [.., Component::Word(word), Component::Bytes(key)] = &item.key.components()[..]
            && (word == Saved::Removed.word() || word == Saved::Left.word())
            && let Some(key) = Key::decode(key).ok().filter(is_revoked)
        {
            revoked.extend((word == Saved::Removed.word()).then_some(key));
            writes.push(Write::delete(item.key));
        }
    }
    if !dry_run {
        write_all(meta, writes)?;
    }
    Ok(revoked)
}
