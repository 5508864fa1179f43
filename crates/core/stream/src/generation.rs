//! The generations that a store's engines carry (docs/design/ownership.md). Owns how each advances, and not when.

use std::fmt;

use thetis_wal::Wal;
use thetis_wal::ownership::OwnershipError;

use crate::Engines;

/// One of a store's generations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GenerationKind {
    /// Of the local journal.
    JournalStamp,
    /// Of the journal in BookKeeper.
    LedgerStamp,
    /// On the store's prefix in the bucket.
    BucketClaim,
    /// In BookKeeper's metadata.
    LedgerClaim,
}

impl GenerationKind {
    /// Whether the engine that carries it is there.
    #[must_use]
    pub fn is_in(self, engines: &Engines) -> bool {
        self.engine(engines).is_some()
    }

    /// Makes all earlier copies of the metadata recognisable as older. Blocks.
    ///
    /// # Errors
    /// A part failed, so those copies may still look current. Call again.
    pub fn advance(self, engines: &Engines) -> Result<(), OwnershipError> {
        let Some(engine) = self.engine(engines) else { return Ok(()) };
        match self {
            GenerationKind::JournalStamp | GenerationKind::LedgerStamp => engine.advance_stamp(),
            GenerationKind::BucketClaim | GenerationKind::LedgerClaim => {
                // SUBTLE: the journal first. A copy whose journal has the claim's stamp looks like restored metadata.
                GenerationKind::JournalStamp.advance(engines)?;
                engine.advance_claim()
            }
        }
    }

    fn engine(self, engines: &Engines) -> Option<&dyn Wal> {
        match self {
            GenerationKind::JournalStamp => engines.journal.as_deref(),
            GenerationKind::LedgerStamp | GenerationKind::LedgerClaim => {
                engines.bookkeeper.as_deref()
            }
            GenerationKind::BucketClaim => engines.objects.as_deref(),
        }
    }
}

impl fmt::Display for GenerationKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            GenerationKind::JournalStamp => "the journal's stamp",
            GenerationKind::LedgerStamp => "the ledgers' stamp",
            GenerationKind::BucketClaim => "the bucket's claim",
            GenerationKind::LedgerClaim => "the ledgers' claim",
        })
    }
}
