//! A claim on a bucket or on BookKeeper, and what the metadata records of it (docs/formats/ownership.md).

use bytes::{Buf, BufMut, Bytes, BytesMut};
use thetis_meta::{Key, MetaStore, Table, Version, Write, keyspace, read_under};

use super::holder::Holder;
use super::{OwnershipError, Stamp, hash, read_id, write_id, write_record};

const CLAIMS: Table<Fields, OwnershipError> = Table::new(&keyspace::STORE_CLAIMS, encode, |it| {
    decode(it).ok_or_else(|| "it is damaged".to_owned())
});

/// Bytes of an encoded claim.
pub const CLAIM_BYTES: usize = 93;

/// Says which opening of which store owns a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    pub(super) store: u128,
    pub(super) number: u64,
    /// All claims with lower numbers are deleted.
    pub(super) kept_from: u64,
    pub(super) stamp: Stamp,
    pub(super) restored: u64,
    pub(super) place: u64,
    /// False once the store is closed in order.
    pub(super) is_held: bool,
    pub(super) holder: Holder,
}

impl Claim {
    /// Its generation. Each claim has a higher one than the claim that it replaces.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.number
    }

    /// The opening that made it.
    #[must_use]
    pub fn opening(&self) -> u64 {
        self.stamp.opening
    }

    /// Whether it was made by the store with this metadata, or by a copy of that store.
    pub(crate) fn is_of_store(&self, meta: &dyn MetaStore) -> Result<bool, OwnershipError> {
        Ok(read_id(meta)? == Some(self.store))
    }

    /// Its bytes.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(CLAIM_BYTES);
        out.put_u128_le(self.store);
        let Stamp { generation, opening } = self.stamp;
        for number in [self.number, self.kept_from, generation, opening, self.restored, self.place]
        {
            out.put_u64_le(number);
        }
        out.put_u8(self.is_held.into());
        let holder = self.holder;
        out.put_u32_le(holder.node);
        out.put_u64_le(holder.directory);
        out.put_u64_le(holder.machine);
        out.put_u32_le(holder.process);
        out.put_u32_le(holder.path);
        out.freeze()
    }

    /// Takes a claim from the start of `bytes`; `None` if there is none.
    pub fn decode(bytes: &mut Bytes) -> Option<Claim> {
        let mut bytes = (bytes.len() >= CLAIM_BYTES).then(|| bytes.split_to(CLAIM_BYTES))?;
        let claim = Claim {
            store: bytes.get_u128_le(),
            number: bytes.get_u64_le(),
            kept_from: bytes.get_u64_le(),
            stamp: Stamp { generation: bytes.get_u64_le(), opening: bytes.get_u64_le() },
            restored: bytes.get_u64_le(),
            place: bytes.get_u64_le(),
            is_held: bytes.get_u8() != 0,
            holder: Holder {
                node: bytes.get_u32_le(),
                directory: bytes.get_u64_le(),
                machine: bytes.get_u64_le(),
                process: bytes.get_u32_le(),
                path: bytes.get_u32_le(),
            },
        };
        (claim.kept_from <= claim.number && claim.number < u64::MAX).then_some(claim)
    }

    /// Makes `meta`, which was rebuilt from `part` at `address`, the successor of the store that made this claim.
    ///
    /// # Errors
    /// Metadata failed.
    pub(crate) fn adopt(
        self,
        part: &'static str,
        address: &str,
        meta: &dyn MetaStore,
    ) -> Result<(), OwnershipError> {
        if read_id(meta)?.is_none() {
            write_id(meta, self.store)?;
        }
        let mut record = ClaimRecord::read(meta, part)?;
        record.origin = match hash(address.as_bytes()) {
            place if place == self.place => ClaimOrigin::Adopted,
            place => ClaimOrigin::AdoptedFromCopy { place },
        };
        record.write(meta, Some(self), None)
    }

    /// Records that `meta` is a copy that has left its cluster. The shard whose keys begin with `shard` then takes no
    /// part from a node that may still run.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn mark_all_forked(meta: &dyn MetaStore, shard: Key) -> Result<(), OwnershipError> {
        for mut record in ClaimRecord::all(meta, shard.join(&CLAIMS.key()))? {
            if record.origin == ClaimOrigin::Own {
                record.origin = ClaimOrigin::Forked;
                record.write(meta, record.confirmed, record.announced)?;
            }
        }
        Ok(())
    }

    /// The number of the confirmed claim on `part`, if there is one.
    pub(crate) fn confirmed_number(
        part: &'static str,
        meta: &dyn MetaStore,
    ) -> Result<Option<u64>, OwnershipError> {
        Ok(ClaimRecord::read(meta, part)?.confirmed.map(|it| it.number))
    }

    /// Makes `meta` forget its claim on `part`, whose contents an operator has declared lost or which was erased.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn forget(part: &'static str, meta: &dyn MetaStore) -> Result<(), OwnershipError> {
        Ok(meta.write(Write::delete(CLAIMS.key().word(part))).map(drop)?)
    }
}

/// The metadata record of the claim on one part.
#[derive(Clone, Debug)]
pub(super) struct ClaimRecord {
    key: Key,
    pub(super) version: Option<Version>,
    pub(super) confirmed: Option<Claim>,
    /// The part may have this one instead.
    pub(super) announced: Option<Claim>,
    pub(super) origin: ClaimOrigin,
}

/// How the metadata got its confirmed claim.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ClaimOrigin {
    #[default]
    Own,
    /// A recovery has taken it from the part, so its holder and its objects are accounted for.
    Adopted,
    /// The same, but from a copy of the part, at `place`. That gives no right to the original, however its address is spelled.
    AdoptedFromCopy { place: u64 },
    /// It was the store's own, until a new cluster was forced on a copy of one node. The old cluster may go on.
    Forked,
}

impl ClaimOrigin {
    pub(super) fn is_adopted(self) -> bool {
        matches!(self, ClaimOrigin::Adopted | ClaimOrigin::AdoptedFromCopy { .. })
    }

    fn encode(self, out: &mut BytesMut) {
        match self {
            ClaimOrigin::Own => out.put_u8(0),
            ClaimOrigin::Adopted => out.put_u8(1),
            ClaimOrigin::AdoptedFromCopy { place } => {
                out.put_u8(2);
                out.put_u64_le(place);
            }
            ClaimOrigin::Forked => out.put_u8(3),
        }
    }

    fn decode(mut bytes: Bytes) -> Option<ClaimOrigin> {
        match bytes.try_get_u8().ok()? {
            0 => Some(ClaimOrigin::Own),
            1 => Some(ClaimOrigin::Adopted),
            2 => Some(ClaimOrigin::AdoptedFromCopy { place: bytes.try_get_u64_le().ok()? }),
            3 => Some(ClaimOrigin::Forked),
            _ => None,
        }
    }
}

type Fields = (Option<Claim>, Option<Claim>, ClaimOrigin);

impl ClaimRecord {
    pub(super) fn read(meta: &dyn MetaStore, part: &'static str) -> Result<Self, OwnershipError> {
        let key = CLAIMS.key().word(part);
        let (fields, version) = CLAIMS.get_versioned(meta, &key)?.unzip();
        let (confirmed, announced, origin) = fields.unwrap_or_default();
        Ok(ClaimRecord { key, version, confirmed, announced, origin })
    }

    /// The confirmed claims on all parts, except adopted ones.
    pub(super) fn all_confirmed(meta: &dyn MetaStore) -> Result<Vec<Claim>, OwnershipError> {
        let own =
            ClaimRecord::all(meta, CLAIMS.key())?.into_iter().filter(|it| !it.origin.is_adopted());
        Ok(own.filter_map(|it| it.confirmed).collect())
    }

    /// The readable records under `prefix`.
    fn all(meta: &dyn MetaStore, prefix: Key) -> Result<Vec<ClaimRecord>, OwnershipError> {
        let readable = read_under(meta, prefix)?.into_iter().filter_map(|item| {
            let (confirmed, announced, origin) = CLAIMS.decode(&item.stored.value).ok()?;
            let version = Some(item.stored.version);
            Some(ClaimRecord { key: item.key, version, confirmed, announced, origin })
        });
        Ok(readable.collect())
    }

    pub(super) fn key(&self) -> &Key {
        &self.key
    }

    /// Whether the part may have `found` although nothing but this store has touched it.
    pub(super) fn explains(&self, found: Option<Claim>) -> bool {
        found == self.confirmed || found.is_some() && found == self.announced
    }

    /// A compare-and-set. After an error, the record must be read again.
    pub(super) fn write(
        &mut self,
        meta: &dyn MetaStore,
        confirmed: Option<Claim>,
        announced: Option<Claim>,
    ) -> Result<(), OwnershipError> {
        let put = CLAIMS.put(self.key.clone(), &(confirmed, announced, self.origin));
        self.version = Some(write_record(meta, put.if_unchanged(self.version))?);
        (self.confirmed, self.announced) = (confirmed, announced);
        Ok(())
    }
}

fn encode(&(confirmed, announced, origin): &Fields) -> Vec<u8> {
    let mut out = BytesMut::new();
    for claim in [confirmed, announced] {
        out.put_u8(claim.is_some().into());
        out.extend(claim.map(|it| it.encode()));
    }
    origin.encode(&mut out);
    out.into()
}

fn decode(mut payload: Bytes) -> Option<Fields> {
    let mut optional = || match payload.try_get_u8().ok()? {
        0 => Some(None),
        _ => Claim::decode(&mut payload).map(Some),
    };
    let (confirmed, announced) = (optional()?, optional()?);
    Some((confirmed, announced, ClaimOrigin::decode(payload)?))
}
