//! End-to-end tests: the server is a process of its own, its clients are real ones or raw bytes.
//!
//! Run one at a time (`--test-threads=1`): each starts a server and most load the machine. What each
//! expects was first seen on Apache Kafka 4.1.1; how to do that again is in `tests/README.md`.

mod admin;
mod apache;
mod apache_tools;
mod bad_input;
mod bookkeeper;
mod cluster;
mod cluster_drills;
mod cluster_objects;
mod cluster_tls;
mod commands;
mod compaction;
mod compatibility;
mod crash;
mod device_errors;
mod directory;
mod fetch;
mod files;
mod flipped_bits;
mod full_disk;
mod groups;
mod idempotence;
mod ledgers;
mod library;
mod log_file;
mod lookups;
mod lost_nodes;
mod many_partitions;
mod many_updates;
mod metadata_stores;
mod neighbours;
mod object;
mod one_topic;
mod packages;
mod power_cuts;
mod profiles;
mod pulsar;
mod readme;
mod records;
mod released;
mod security;
mod sight;
mod slow_consumers;
mod slow_device;
mod soak;
mod text;
mod text_losses;
mod tls;
mod topics;
mod transactions;
mod writers;
