//! Where a store's claim is in BookKeeper's metadata (docs/formats/ledgers.md). `thetis_wal::ownership` decides when it
//! is written.

use std::sync::Arc;

use bytes::Bytes;
use thetis_meta::MetaStore;
use thetis_wal::ownership::{Claim, ClaimPlace, OwnershipError};

use crate::client::{Client, Error};
use crate::listing::Listing;
use crate::owned::{find_marked, read_records};

/// Names BookKeeper among the parts of a store.
pub(crate) const PART: &str = "bookkeeper";

const VERSION: u8 = 1;

pub(crate) struct ClaimNode {
    pub(crate) client: Arc<Client>,
    pub(crate) meta: Arc<dyn MetaStore>,
    /// The name of the store's node.
    pub(crate) store: String,
}

impl From<Error> for OwnershipError {
    fn from(error: Error) -> OwnershipError {
        OwnershipError::unavailable(error)
    }
}

impl ClaimNode {
    fn path(&self) -> String {
        format!("{}/claim", self.store)
    }

    /// The claim, and the version of its node.
    pub(crate) fn read(&self) -> Result<Option<(Claim, i64)>, OwnershipError> {
        let Some((value, version)) = self.client.registry.own_get(&self.path())? else {
            return Ok(None);
        };
        let payload = value.strip_prefix(&[VERSION]).map(Bytes::copy_from_slice);
        match payload.and_then(|mut payload| Claim::decode(&mut payload)) {
            Some(claim) => Ok(Some((claim, version))),
            None => Err(OwnershipError::Mismatch(format!(
                "the node {} in BookKeeper's metadata is damaged, or a newer release wrote it. If it is damaged, \
                 delete it, and set data.restored to a new name",
                self.client.registry.own_path(&self.path())
            ))),
        }
    }

    /// Deletes the claim with the store's node, which has no other children any more.
    pub(crate) fn erase(&self) -> Result<(), Error> {
        self.client.registry.own_delete(&self.path())?;
        self.client.registry.own_delete(&self.store)
    }
}

impl ClaimPlace for ClaimNode {
    fn part(&self) -> &'static str {
        PART
    }

    fn address(&self) -> String {
        format!("BookKeeper at {}", self.client.place())
    }

    fn current(&self, _: Option<&Claim>) -> Result<Option<Claim>, OwnershipError> {
        Ok(self.read()?.map(|(claim, _)| claim))
    }

    fn replace(&self, old: Option<&Claim>, new: &Claim) -> Result<bool, OwnershipError> {
        let (found, version) = self.read()?.unzip();
        if found.as_ref() != old {
            return Ok(found.as_ref() == Some(new));
        }
        let value = [&[VERSION], &new.encode()[..]].concat();
        match self.client.registry.own_put(&self.path(), &value, version)? {
            Some(_) => Ok(true),
            // The first try may have been made, and its answer lost.
            None => Ok(self.current(None)?.as_ref() == Some(new)),
        }
    }

    fn has_unrecorded(&self, _: &Claim) -> Result<bool, OwnershipError> {
        // In this order, because a ledger is recorded before it is listed.
        let listed = Listing::new(&self.client, &self.store).read()?;
        let records = read_records(&*self.meta).map_err(OwnershipError::unavailable)?;
        for (id, listed) in listed {
            // An earlier release deletes ledgers, and leaves them in the list.
            if records.get(&id).is_none_or(|(record, _)| record.is_before(&listed))
                && find_marked(&self.client, id, listed.mark)?.is_some()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
