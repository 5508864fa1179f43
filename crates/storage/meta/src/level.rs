//! The levels of a cluster (docs/compatibility.md#nodes-of-two-releases). The cluster decides when its level rises.

use serde::{Deserialize, Serialize};

/// Which records and messages the nodes of a cluster may use: those of this level and below. Code that writes or sends
/// something that the last release does not understand checks the cluster's level first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Level(pub u32);

impl Level {
    /// Nodes greet each other at one port. Level 0 is release 0.2.0, which had a port for each service.
    pub const ONE_PORT: Level = Level(1);
    /// Topics may have the settings that 0.4.0 added.
    pub const NEW_SETTINGS: Level = Level(2);
    /// One record of the cursor log may have the acknowledgements of many subscriptions.
    pub const SHARED_ACKS: Level = Level(3);
    /// The index of objects has packed records.
    pub const PACKED_INDEX: Level = Level(4);
    /// The highest level that this binary knows.
    pub const NEWEST: Level = Level::PACKED_INDEX;
}
