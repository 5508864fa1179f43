//! The limits of the registry (docs/reference/limits.md).

use std::time::Duration;

/// Bytes of the name of a subject, and of that of a context.
pub(super) const NAME_BYTES_MAX: usize = 768;

/// Bytes of the record of a subject, which has about 170 for each version, and its references and settings.
pub(super) const SUBJECT_BYTES_MAX: usize = 768 << 10;

/// Bytes of the settings of a subject, and of the metadata and rules of a schema, as JSON.
pub(super) const CONFIG_BYTES_MAX: usize = 64 << 10;

/// Bytes of all subjects and definitions. Each full backup of metadata copies them.
pub(super) const STORED_BYTES_MAX: usize = 64 << 20;

/// Schemas that one refers to, directly or not.
pub(super) const DEPENDENCIES_MAX: usize = 500;

/// Bytes of their definitions that are read. The languages have lower limits of their own.
pub(super) const DEPENDENCY_BYTES_MAX: usize = 4 << 20;

/// Time for going through the versions of a subject.
pub(super) const CHECK_TIME_MAX: Duration = Duration::from_secs(10);

/// Time for which a change waits for other changes.
pub(super) const CHANGE_WAIT_MAX: Duration = Duration::from_secs(30);

/// Memory of the cached parsed schemas, by their estimates.
pub(super) const CACHED_BYTES_MAX: usize = 64 << 20;

/// Bytes of a schema with its references above which only one is parsed at a time.
pub(super) const PARALLEL_PARSE_BYTES_MAX: usize = 64 << 10;

/// The highest id and version: clients have signed 32-bit numbers.
pub(super) const NUMBER_MAX: u32 = i32::MAX.unsigned_abs();

/// Ids that the switch of a link leaves to its source, which may have given them out unseen.
pub const RESERVED_IDS: u32 = 100_000;
