//! What takes space and costs money, in words that all engines share. Plain values: who gives space back
//! is each engine's affair.

use thetis_object::Request;
use thetis_object::metered::Purpose;

use crate::LogId;

/// A file or an object that could be given back, and what it waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The engine that has it.
    pub engine: &'static str,
    /// Its name.
    pub place: String,
    /// Its bytes.
    pub bytes: u64,
    /// How many of them live, about.
    pub live_bytes: u64,
    /// What keeps it; empty when one of the next rounds gives it back. What still lives in such a one is
    /// copied out before.
    pub holds: Vec<Hold>,
}

/// What keeps a file or an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// A log has something there that lives.
    Log {
        /// The log.
        log: LogId,
        /// How many bytes, about.
        bytes: u64,
    },
    /// Readers that began before it was left.
    Readers {
        /// How many, about.
        count: usize,
    },
    /// A grace period: what takes its place may turn out to be damaged, or its writer to be alive.
    Until {
        /// Its end, milliseconds since 1970.
        ms: i64,
    },
    /// It is still written to, or waits to be sealed.
    Open,
    /// Damage was found there; it is kept as evidence.
    Damage,
}

/// What one log costs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bill {
    /// What was asked of the object store for it, by what for and by kind.
    pub spending: Vec<Spending>,
    /// Bytes it has in the object store now, whatever is about to go included.
    pub stored_bytes: u64,
    /// Since when `spending` is counted, milliseconds since 1970; `None` where nothing is.
    pub since_ms: Option<i64>,
}

impl Bill {
    /// Adds what another log costs.
    pub fn add(&mut self, other: Bill) {
        for more in other.spending {
            let is_same =
                |it: &&mut Spending| (it.purpose, it.request) == (more.purpose, more.request);
            match self.spending.iter_mut().find(is_same) {
                Some(sum) => {
                    sum.millionths += more.millionths;
                    sum.bytes += more.bytes;
                }
                None => self.spending.push(more),
            }
        }
        self.stored_bytes += other.stored_bytes;
        self.since_ms = self.since_ms.into_iter().chain(other.since_ms).min();
    }
}

/// Requests of one kind to an object store, and what they were made for. One that served several logs is
/// shared among them by bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Spending {
    /// What for.
    pub purpose: Purpose,
    /// The kind.
    pub request: Request,
    /// How many, in millionths.
    pub millionths: u64,
    /// Bytes sent or read.
    pub bytes: u64,
}
