//! Apache BookKeeper as the medium of a journal: a file of the journal is a ledger, and a flush is an entry. Quorum and
//! fencing are BookKeeper's own. Knows neither streams nor what the journal's files mean.
//!
//! | module | contains | uses |
//! |---|---|---|
//! | `wal` | the engine that the stream core sees | `admit`, `disk`, `loss`, `replicas`, `verify` |
//! | `inspect` | checking the ledgers of a store that is not open | `admit`, `disk`, `verify` |
//! | `replicas` | finding and repairing ledgers with too few replicas | `owned` |
//! | `admit` | taking the ledgers at the open; erasing them all | `claim`, `listing`, `loss`, `owned` |
//! | `claim` | the node of the store's claim | `listing`, `owned` |
//! | `verify` | checking every replica of every entry | `owned` |
//! | `disk` | the journal's directory | `file`, `loss`, `owned` |
//! | `loss` | ledgers that are missing at the open | `owned` |
//! | `file` | one file: writing its changes, reading its bytes | `layout`, `owned` |
//! | [`layout`] | what entries say, and where the bytes of a file are | |
//! | `owned` | which ledgers belong to a store, in its metadata; deleting them | `client`, `listing` |
//! | `listing` | the same in BookKeeper's metadata | `client` |
//! | [`client`] | a client of BookKeeper, which knows nothing of Thetis's data | |

mod admit;
mod claim;
pub mod client;
mod disk;
mod file;
mod inspect;
pub mod layout;
mod listing;
mod loss;
mod owned;
mod replicas;
mod verify;
mod wal;

pub use admit::erase;
pub use inspect::{has_ledgers, inspect};
pub use wal::open;
