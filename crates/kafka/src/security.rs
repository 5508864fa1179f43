//! Who a client is, and what it may do. Users and rules are `thetis_access`'s; here is what they mean to requests.
//!
//! ```text
//! frame -> login -> gate -> map -> core
//!            |        |
//!            |        +-- takes out of a request what the client may not do, and has its answer say so
//!            +-- answers SaslHandshake and SaslAuthenticate
//! ```

mod gate;
mod groups;
mod login;
mod placement;
mod shares;
mod throttle;
mod topics;
mod transactions;

pub(crate) use gate::{Amend, Gate, Verdict, completed};
pub(crate) use login::{Login, UNFRAMED};
pub(crate) use throttle::{Throttle, taken_bytes, tell};
