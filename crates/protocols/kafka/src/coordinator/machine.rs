//! State machines whose state is a replay of their log: what goes into them and what comes out, as plain values.
//!
//! Owns the types that groups and transactions share. `running` performs the effects.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;

/// The time of an event. Timers run on monotonic time, so a jump of the wall clock throws no
/// member out; wall time stands in commits, and what expires does so by the time that is believed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Milliseconds since 1970.
    pub wall_ms: i64,
    /// The same, unless the system clock has just jumped far ahead: what is older may expire.
    pub believed_ms: i64,
    /// Time since an arbitrary fixed point; never goes back.
    pub monotonic: Duration,
}

/// Whom a response goes to; chosen by the caller, never looked into.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplyTo(pub u64);

/// Names one batch handed to the log. Rises with each batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// A record of the log. A record without value is a tombstone: it removes the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// What the record is about.
    pub key: Bytes,
    /// Its present value.
    pub value: Option<Bytes>,
}

/// What became of a batch handed to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Written {
    /// Committed, and durable at the level the log's stream asks for.
    Durable,
    /// Certainly not in the log, now or after a restart. A caller that cannot be certain MUST NOT
    /// say so: it drops this machine and replays the log into a new one (invariant CERTAIN).
    Not,
}

/// What happens to a machine that is asked `Q`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event<Q> {
    /// A client or the broker asks for something.
    Request {
        /// Whom to answer. Every request gets exactly one [`Effect::Reply`].
        reply_to: ReplyTo,
        /// What is asked.
        request: Q,
    },
    /// The log has settled a batch. May be told in any order.
    Persisted {
        /// The batch, as named by [`Effect::Persist`].
        token: Token,
        /// What became of it.
        written: Written,
    },
    /// Time has passed: timers that are due fire.
    Tick,
}

/// What the caller has to do, in this order. `R` answers requests, `T` is what else may be wanted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect<R, T = Infallible> {
    /// Send this response.
    Reply {
        /// Whom to.
        to: ReplyTo,
        /// What.
        response: R,
    },
    /// Append these records to the log as one atomic batch, after all batches of lower tokens,
    /// and report with [`Event::Persisted`].
    Persist {
        /// Names the batch in the report.
        token: Token,
        /// At least one.
        records: Vec<Record>,
    },
    /// Do this.
    Do(T),
}
