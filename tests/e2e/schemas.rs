//! Schemas: the registry, Pulsar's schemas, and the records that have them.

mod commands;
mod costly;
mod pulsar;
mod registry;
mod shared;
