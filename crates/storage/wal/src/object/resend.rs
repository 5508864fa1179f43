//! Metadata writes whose fate is known when they return. Owns sending them again until it is; how long
//! to try is the caller's word.

use thetis_meta::{Change, MetaError, MetaStore, Version, Versioned, Write, WriteOutcome, batches};

/// What became of one write.
#[derive(Debug)]
pub(crate) enum Fate {
    /// It happened.
    Done(Version),
    /// Its condition did not hold.
    Lost {
        /// What the key held instead.
        current: Option<Versioned>,
        /// An earlier sending had no answer: it may have happened, and been replaced since.
        in_doubt: bool,
    },
}

/// Makes `writes`, in order, each under its own condition, and tells the fate of each. `again` is
/// asked after each failure, and waits; `None` once it refuses: then any of them may have happened.
///
/// Each put has a condition and a token of its own, unless it may be made twice. So a write can be sent
/// again as it is: of two that arrive at most one wins, and the other finds the token of the first (invariant
/// CERTAIN).
pub(crate) fn write(
    meta: &dyn MetaStore,
    writes: Vec<Write>,
    again: &mut dyn FnMut(&MetaError) -> bool,
) -> Option<Vec<Fate>> {
    let mut fates = Vec::with_capacity(writes.len());
    for batch in batches(writes) {
        let mut in_doubt = false;
        let outcomes = loop {
            match meta.batch(batch.clone()) {
                Ok(outcomes) => break outcomes,
                Err(error) => {
                    in_doubt |= matches!(error, MetaError::Unknown { .. });
                    if !again(&error) {
                        return None;
                    }
                }
            }
        };
        fates.extend(
            batch.iter().zip(outcomes).map(|(write, outcome)| fate(write, outcome, in_doubt)),
        );
    }
    Some(fates)
}

fn fate(write: &Write, outcome: WriteOutcome, in_doubt: bool) -> Fate {
    let current = match outcome {
        WriteOutcome::Done { version } => return Fate::Done(version),
        WriteOutcome::Lost { current } => current,
        WriteOutcome::NoLease { .. } | WriteOutcome::Fenced => {
            unreachable!("no write here is bound to a lease or guarded")
        }
    };
    match (&write.change, &current) {
        (Change::Put { .. }, Some(stored)) if stored.token == write.token && write.token != 0 => {
            Fate::Done(stored.version)
        }
        _ => Fate::Lost { current, in_doubt },
    }
}
