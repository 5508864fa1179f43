//! Gives decoders their memory and time. Memory is charged to the node's account, and only one value at a time may be large.
//! Time comes from the [`share`] of the thread, if it has one.

use thetis_records::limits::Large;
use thetis_schema_formats::limits::VALUE_MEMORY_BYTES_MAX;
use thetis_schema_formats::{Budget, Supply};
use thetis_types::account::{Account, Charge, Purpose};
use thetis_types::{heap, share};

use crate::Unavailable;

/// Memory up to which a value is decoded beside others, and also if the account is full. Turns limit how many are.
const USUAL_BYTES_MAX: usize = 8 << 20;

/// Memory of a value after which the heap is trimmed.
const TRIMMED_BYTES_MIN: usize = 2 * USUAL_BYTES_MAX;

/// One value may take this fraction of the account, which is an eighth of the node's memory.
const ACCOUNT_DIVISOR: usize = 3;

pub(crate) fn budget(account: &Account) -> Budget {
    let bytes_max = VALUE_MEMORY_BYTES_MAX.min(account.bytes_max() / ACCOUNT_DIVISOR);
    let supply = NodeSupply { charge: account.count(Purpose::Decoding, 0), large: None };
    Budget::new(bytes_max, Some(Box::new(supply)))
}

/// Only a client that has half closed its connection gets to see this: in a usual share, the work is repeated.
pub(crate) fn over_share() -> Unavailable {
    Unavailable::of("decoding takes long, and the client has closed its connection")
}

struct NodeSupply {
    charge: Charge,
    large: Option<Large>,
}

impl Supply for NodeSupply {
    fn memory(&mut self, bytes: usize) -> Result<(), String> {
        if bytes > USUAL_BYTES_MAX {
            if !share::allows_large() {
                return Err(over_share().0);
            }
            self.large = self.large.take().or_else(|| Large::for_bytes(bytes));
            let room = self.charge.check_more(bytes - self.charge.bytes());
            room.map_err(|full| format!("a large record waits for memory: {full}"))?;
        }
        self.charge.set(bytes);
        Ok(())
    }

    fn steps(&mut self, steps: usize) -> Result<(), String> {
        if share::allows_steps(steps) { Ok(()) } else { Err(over_share().0) }
    }

    fn release(&mut self) {
        if self.charge.bytes() >= TRIMMED_BYTES_MIN {
            heap::trim();
        }
        self.charge.set(0);
        self.large = None;
    }
}
