//! What is in the entries of topics that several protocols share: record batches of Kafka and messages of Pulsar. An entry
//! stays as its producer sent it; who reads it through the other protocol gets it converted.
//!
//! | module | contains |
//! |---|---|
//! | [`kafka`] | record batches |
//! | [`pulsar`] | messages, and batches of them |
//! | [`convert`] | from one to the other and to plain values, with the same offsets |
//! | [`limits`] | how far an entry may expand, and who may do that when |

pub mod convert;
pub mod kafka;
pub mod limits;
pub mod pulsar;
