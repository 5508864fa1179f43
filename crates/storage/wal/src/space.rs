//! Types that all engines use to report space and cost. Each engine reclaims its own space.

use thetis_object::Request;
use thetis_object::metered::Purpose;

use crate::LogId;

/// A file or an object that could be reclaimed, and what still holds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The engine that has it.
    pub engine: &'static str,
    /// Its name.
    pub place: String,
    /// Its bytes.
    pub bytes: u64,
    /// The approximate number of live bytes.
    pub live_bytes: u64,
    /// What holds it. If empty, one of the next rounds copies out any live data and reclaims it.
    pub holds: Vec<Hold>,
}

/// A reason why a file or an object cannot be reclaimed yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// A log has live data in it.
    Log {
        /// The log.
        log: LogId,
        /// The approximate number of bytes.
        bytes: u64,
    },
    /// Readers that started before it was released.
    Readers {
        /// Their approximate number.
        count: usize,
    },
    /// A grace period, in case the data's replacement turns out to be damaged, or the data's writer
    /// is still running.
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
    /// Its requests to the object store, by purpose and kind.
    pub spending: Vec<Spending>,
    /// Its current bytes in the object store, including those about to be deleted.
    pub stored_bytes: u64,
    /// When counting of `spending` began, in milliseconds since 1970; `None` if nothing is counted.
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

/// Requests of one kind and purpose to an object store. A request that served several logs is split
/// among them by bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Spending {
    /// The purpose.
    pub purpose: Purpose,
    /// The kind.
    pub request: Request,
    /// The number of requests, in millionths of a request.
    pub millionths: u64,
    /// Bytes sent or read.
    pub bytes: u64,
}
