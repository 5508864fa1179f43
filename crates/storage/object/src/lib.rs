//! Object stores: the trait [`ObjectStore`] with its contract, and implementations for S3, Google Cloud
//! Storage, Azure Blob Storage, a directory and memory.
//!
//! An object is a sequence of immutable bytes under a name ([`ObjectKey`]). This crate does not know what
//! objects contain or when they may be deleted.
//!
//! ```text
//!  create ---> Created                 the object exists, complete
//!     |------> ObjectError::Exists     it existed before: perhaps from our own earlier attempt, whose
//!     |                                answer was lost; compare it with `head` and a read
//!     \------> ObjectError::Unknown    it exists, does not, or will in a moment: ask again
//! ```
//!
//! An object of a log is created once and never changed; readers see all of it or nothing. Every call blocks until
//! it is answered, so call from a blocking thread in async code. Calls cannot be cancelled: if the caller
//! stops waiting, the outcome is unknown.

pub mod billing;
#[cfg(feature = "bucket")]
mod bucket;
pub mod conformance;
pub mod envelope;
mod error;
pub mod faults;
mod guarded;
#[cfg(feature = "bucket")]
pub mod http;
mod key;
pub mod local;
pub mod memory;
pub mod metered;
#[cfg(feature = "bucket")]
mod open;
mod settings;
pub mod shard;
#[cfg(feature = "bucket")]
mod tables;

use std::fmt;
use std::ops::Range;
use std::path::PathBuf;

use bytes::Bytes;

#[cfg(feature = "s3")]
pub use bucket::s3::signer::AwsSigner;
pub use error::{Cause, ObjectError};
pub use guarded::GuardedStore;
pub use key::{KEY_BYTES_MAX, KeyError, ObjectKey};
#[cfg(feature = "bucket")]
pub use open::open;
pub use settings::{OpenError, Settings, SetupError};
#[cfg(feature = "bucket")]
pub use tables::{TableBuckets, Vended};

/// Bytes of one object. What is larger is several objects.
pub const OBJECT_BYTES_MAX: u64 = 1 << 30;

/// Keys in one page of [`ObjectStore::list`]; a larger limit may be lowered to this.
pub const PAGE_KEYS_MAX: usize = 1000;

/// Keys in one page of a bucket that lists in no order. It reads the whole prefix for each page, so [`pages`] asks for this many.
const SORTED_KEYS_MAX: usize = 1_000_000;

thetis_types::named_enum! {
    /// What a store can be asked, one for each method of [`ObjectStore`].
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Request {
        /// [`ObjectStore::create`].
        Create = "create",
        /// [`ObjectStore::read`].
        Read = "read",
        /// [`ObjectStore::head`].
        Head = "head",
        /// [`ObjectStore::list`].
        List = "list",
        /// [`ObjectStore::delete`].
        Delete = "delete",
    }
    /// The word for it, a verb.
    pub fn word;
}

/// What a store knows of an object without its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectInfo {
    /// Its name.
    pub key: ObjectKey,
    /// Its bytes.
    pub size: u64,
    /// When it was created, milliseconds since 1970 by the store's clock. For grace periods, never
    /// for order.
    pub created_ms: i64,
}

/// One page of a listing, in the order of the keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// What was found.
    pub objects: Vec<ObjectInfo>,
    /// Whether there may be more after the last of them. Only [`ObjectStore::peek`] says so of an empty page.
    pub is_cut: bool,
}

/// All objects beneath `prefix`, page by page, in order. Ends with the first failure.
pub fn pages<'a>(
    store: &'a dyn ObjectStore,
    prefix: &'a ObjectKey,
) -> impl Iterator<Item = Result<Vec<ObjectInfo>, ObjectError>> + 'a {
    let mut after = None;
    let mut is_over = false;
    std::iter::from_fn(move || {
        if is_over {
            return None;
        }
        let page = store.list(prefix, after.as_ref(), SORTED_KEYS_MAX);
        is_over = page.as_ref().map_or(true, |page| !page.is_cut);
        Some(page.map(|page| {
            after = page.objects.last().map(|info| info.key.clone());
            page.objects
        }))
    })
}

/// [`ObjectStore::create`] for a name that no other writer uses: after an unknown outcome, an object there is ours.
///
/// # Errors
/// As [`ObjectStore::create`].
pub fn create_unique(
    store: &dyn ObjectStore,
    key: &ObjectKey,
    parts: &[Bytes],
) -> Result<(), ObjectError> {
    match store.create(key, parts) {
        Err(ObjectError::Unknown { .. }) if matches!(store.head(key), Ok(Some(_))) => Ok(()),
        created => created,
    }
}

/// How many keys a page holds when `keys_max` are asked for.
pub(crate) fn page_keys(keys_max: usize) -> usize {
    keys_max.clamp(1, PAGE_KEYS_MAX)
}

/// The bytes of a new object, unless they are too many for one.
pub(crate) fn size_of(key: &ObjectKey, parts: &[Bytes]) -> Result<u64, ObjectError> {
    let bytes: u64 = parts.iter().map(|part| part.len() as u64).sum();
    if bytes > OBJECT_BYTES_MAX {
        return Err(ObjectError::TooLarge { key: key.clone(), bytes, max: OBJECT_BYTES_MAX });
    }
    Ok(bytes)
}

pub(crate) fn beyond(key: &ObjectKey, range: &Range<u64>, size: u64) -> ObjectError {
    ObjectError::Range { key: key.clone(), start: range.start, end: range.end, size }
}

/// Where a store keeps its objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// In this directory.
    Directory(PathBuf),
    /// In a bucket, at this address.
    Bucket(String),
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::Directory(directory) => directory.display().fmt(f),
            Place::Bucket(address) => f.write_str(address),
        }
    }
}

/// A store of immutable objects.
pub trait ObjectStore: Send + Sync {
    /// Where the objects are, if they stay there after the process has ended.
    fn place(&self) -> Option<Place> {
        None
    }

    /// The URL by which other programs know the store: with a slash and a key, it names an object.
    fn url(&self) -> Option<String> {
        None
    }

    /// Writes a small object whether or not it exists; readers see the old bytes or the new ones. Only for files that
    /// other programs expect under a fixed name. Stores that wrap the objects of a log refuse it.
    ///
    /// # Errors
    /// [`ObjectError::Unknown`]: perhaps it was written, now or in a moment. Any other: nothing was written.
    fn overwrite(&self, key: &ObjectKey, _bytes: Bytes) -> Result<(), ObjectError> {
        Err(ObjectError::refused(Request::Create, key, Cause::Unfit, "it overwrites no objects"))
    }

    /// Creates the object `key` from `parts`, one after the other, unless it exists. It is there,
    /// durable and whole, when this returns. If that took several requests ([`billing::counted`]), one of them may still
    /// arrive, and create the same object again after its deletion.
    ///
    /// # Errors
    /// [`ObjectError::Exists`]: nothing was written. [`ObjectError::Unknown`]: perhaps it was, now
    /// or in a moment. Any other: nothing was written.
    fn create(&self, key: &ObjectKey, parts: &[Bytes]) -> Result<(), ObjectError>;

    /// The bytes `range` of an object. Exactly so many.
    ///
    /// # Errors
    /// [`ObjectError::Missing`] when there is no such object, [`ObjectError::Range`] when it ends
    /// earlier.
    fn read(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError>;

    /// The bytes `range` of an object, or fewer if the object ends within it.
    ///
    /// # Errors
    /// As [`ObjectStore::read`], but [`ObjectError::Range`] only if the object ends before `range`.
    fn read_up_to(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        let size = self.head(key)?.map(|info| info.size).filter(|size| *size > range.start);
        self.read(key, range.start..size.map_or(range.end, |size| size.min(range.end)))
    }

    /// What is known of an object; `None` when there is none.
    ///
    /// # Errors
    /// The store did not answer.
    fn head(&self, key: &ObjectKey) -> Result<Option<ObjectInfo>, ObjectError>;

    /// Objects whose keys begin with `prefix`, as whole path segments, in order, beginning after
    /// `after`: at most `keys_max` of them, and at least one where there is one. A listing finds
    /// candidates; it authorises nothing (invariant COLLECT-SAFE).
    ///
    /// # Errors
    /// The store did not answer.
    fn list(
        &self,
        prefix: &ObjectKey,
        after: Option<&ObjectKey>,
        keys_max: usize,
    ) -> Result<Page, ObjectError>;

    /// As [`ObjectStore::list`] with the limit [`PAGE_KEYS_MAX`], but it does not page through deleted keys, which a bucket
    /// with versions keeps. The page may therefore be cut although it is empty.
    ///
    /// # Errors
    /// The store did not answer.
    fn peek(&self, prefix: &ObjectKey, after: Option<&ObjectKey>) -> Result<Page, ObjectError> {
        self.list(prefix, after, PAGE_KEYS_MAX)
    }

    /// Deletes an object; one that is not there is deleted already.
    ///
    /// # Errors
    /// The store did not answer, or refused; the object may be gone or may go in a moment.
    fn delete(&self, key: &ObjectKey) -> Result<(), ObjectError>;
}
