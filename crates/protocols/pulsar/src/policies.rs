//! What administrators have said about brokers, clusters, tenants, namespaces and topics: a JSON object for each, in metadata
//! (docs/formats/pulsar.md). `table` says which policies there are.

pub(crate) mod form;
mod kind;
mod memory;
pub(crate) mod settings;
pub(crate) mod store;
pub(crate) mod table;
mod values;

pub(crate) use form::number;
pub(crate) use kind::{CLUSTER, Kind};
pub(crate) use store::PolicyStore;
pub(crate) use values::{CONFIRMED, Policies, is_confirmed, merged, put, unconfirmed};
