//! The services of a node, one file each. Those with listeners start in the same steps: `Sockets::bind` before the
//! storage is opened, `publish` for the cluster's record of the node, and `open`, which gives the `Service`.

pub(crate) mod admin;
pub(crate) mod checksums;
pub(crate) mod compaction;
pub(crate) mod disk;
pub(crate) mod expiry;
pub(crate) mod kafka;
pub(crate) mod links;
pub(crate) mod maintenance;
pub(crate) mod peers;
mod producer;
pub(crate) mod pulsar;
#[cfg_attr(not(feature = "registry"), path = "services/no_registry.rs")]
pub(crate) mod registry;
pub(crate) mod sampling;
pub(crate) mod sharing;
#[cfg_attr(not(feature = "tables"), path = "services/no_tables.rs")]
pub(crate) mod tables;
pub(crate) mod text;
