//! Metadata writes with a definite outcome. This module resends a write until its outcome is known;
//! the caller decides how long to try.

use thetis_meta::{Change, MetaError, MetaStore, Version, Versioned, Write, WriteOutcome, batches};

/// The outcome of one write.
#[derive(Debug)]
pub(crate) enum ResolvedWrite {
    /// It happened.
    Done(Version),
    /// Its condition did not hold.
    Lost {
        /// What the key held instead.
        current: Option<Versioned>,
        /// An earlier try got no response. It may have succeeded and been overwritten since.
        in_doubt: bool,
    },
}

/// Performs `writes` in order, each under its own condition, and returns their outcomes. After each
/// failure it calls `again`, which backs off. If `again` returns false, the result is `None`, and
/// any of the writes may have taken effect.
///
/// Each put that is not idempotent has a condition and a unique token, so it can be resent
/// unchanged. If both tries arrive, at most one wins, and the other finds the winner's token
/// (invariant CERTAIN).
pub(crate) fn write(
    meta: &dyn MetaStore,
    writes: Vec<Write>,
    again: &mut dyn FnMut(&MetaError) -> bool,
) -> Option<Vec<ResolvedWrite>> {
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

fn fate(write: &Write, outcome: WriteOutcome, in_doubt: bool) -> ResolvedWrite {
    let current = match outcome {
        WriteOutcome::Done { version } => return ResolvedWrite::Done(version),
        WriteOutcome::Lost { current } => current,
        WriteOutcome::NoLease { .. } | WriteOutcome::Fenced => {
            unreachable!("no write here is bound to a lease or guarded")
        }
    };
    match (&write.change, &current) {
        (Change::Put { .. }, Some(stored)) if stored.token == write.token && write.token != 0 => {
            ResolvedWrite::Done(stored.version)
        }
        _ => ResolvedWrite::Lost { current, in_doubt },
    }
}
