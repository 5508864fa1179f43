//! The types inside the library's errors and reports. Few programs need their names: [`Error::kind`](crate::Error::kind) says
//! what to do. Match their enums with `_`, because a release may add variants.

pub use thetis_catalog::CatalogError;
pub use thetis_journal::verify::{Finding, FindingKind};
pub use thetis_journal::{
    CrashRow, Damage, Flaw as FormatFlaw, OpenError as JournalOpenError, RecoveredStream, TornTail,
};
pub use thetis_meta::{Cause as MetaCause, MetaError, Refusal as MetaRefusal};
pub use thetis_object::envelope::EnvelopeError;
pub use thetis_stream::error::Refusal as StreamRefusal;
pub use thetis_stream::{AppendError, OpenError as StreamOpenError, ReadError, StreamError};
pub use thetis_types::account::{Full as MemoryFull, Purpose as MemoryPurpose};
pub use thetis_types::{Head, Home, Profile, ProfileError, ShardId};
pub use thetis_wal::object::OpenError as ObjectLogOpenError;
pub use thetis_wal::object::marker::StoreError;
pub use thetis_wal::object::rebuild::SurveyError;
pub use thetis_wal::ownership::OwnershipError;
pub use thetis_wal::{AppendError as WalAppendError, FlushError as WalFlushError, LogId};
