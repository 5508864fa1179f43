//! The services of a node, one file each. Those with listeners start in the same steps: `Sockets::bind` before the
//! storage is opened, `publish` for the cluster's record of the node, and `open`, which gives the `Service`.

pub(crate) mod admin;
pub(crate) mod compaction;
pub(crate) mod kafka;
pub(crate) mod maintenance;
pub(crate) mod peers;
mod producer;
pub(crate) mod pulsar;
pub(crate) mod sampling;
pub(crate) mod text;
