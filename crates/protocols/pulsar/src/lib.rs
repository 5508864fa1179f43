//! The Pulsar protocol for unmodified clients, described in docs/protocols/pulsar.md.
//!
//! ```text
//! net -> session -> partition (producers) -> core          bytes: wire (commands, messages)
//!            |          |
//!            |          +-> subscription (sends) -> cursor (decides who gets what, keeps what is finished)
//!            +-> outbox -> the client
//! ```
//!
//! An entry of a stream is a message, or a batch of them, as the producer sent it. The id of a message is the stream and the
//! offset: nothing translates between the two.
//!
//! A module uses only those before it in this table. Those before `front` hold the parts that they need, never the `Front`.
//!
//! | from bottom to top | owns |
//! |---|---|
//! | `wire` | frames and commands |
//! | `error` | why a request is refused |
//! | `runtime` | tasks and timers, of tokio or the simulation |
//! | `bounds` | the limits on what a client sends |
//! | `names` | names of topics and namespaces |
//! | `settings` | the settings of the front, and the addresses of nodes |
//! | `blocking_table` | calls to tables of metadata from tasks |
//! | `allowance` | memory that clients keep |
//! | `outbox` | the frames that wait for a client's socket |
//! | `login` | who a client is |
//! | `acks` | what an acknowledgement covers |
//! | `chunks` | messages that come in chunks |
//! | `parts` | how entries are cut for consumers |
//! | `rates` | meters of messages and bytes |
//! | `append` | appending to a stream from a task |
//! | `moves` | holding a partition, and closing its clients after a move |
//! | `resumption` | where readers go on after a move |
//! | `topics` | the catalog by Pulsar's names |
//! | `cursor_log` | writing to a log of cursors |
//! | `transactions` | the transaction coordinator |
//! | `policies` | policies: their forms and their records |
//! | `ledgers` | the ledger numbers in message ids |
//! | `configuration` | the dynamic broker configuration |
//! | `cursors` | the cursors of each shard, and their handover |
//! | `permissions` | permissions as ACLs |
//! | `creation` | creating topics |
//! | `limits` | limits on rates |
//! | `rules` | the policies that are checked for each message |
//! | `backlog` | time to live and backlog quotas |
//! | `dedup` | the sequence numbers of producers |
//! | `shared_schemas` | the link to the schema registry |
//! | `partition` | one partition: its producers, and its subscriptions, which send |
//! | `partitions` | the open partitions of the node |
//! | `schemas` | the schemas of topics |
//! | `admission` | which clients may connect to a partition |
//! | `notes` | the properties of subscriptions |
//! | `inflow` | what enters each topic |
//! | `front` | all these parts, put together |
//! | `checkpoint` | saves and loads the sequence numbers of many partitions in objects |
//! | `lookup` | where clients connect |
//! | `reload` | keeping open partitions up to date with policies |
//! | `leading` | sending clients on when the node no longer leads |
//! | `compaction` | compacted views |
//! | `retention` | retention policies |
//! | `expiry` | deleting unused subscriptions and topics |
//! | `non_persistent` | trimming topics that keep nothing |
//! | `upkeep` | maintenance at intervals |
//! | `report` | subscriptions, producers and transactions for the admin API |
//! | `site` | policies, schemas and subscriptions on their way to a second site |
//! | `node_calls` | requests to other nodes about their partitions |
//! | `session` | one connection of the binary protocol |
//! | `websocket` | the WebSocket gateway |
//! | `http` | lookups and administration over HTTP |
//! | `hooks` | what happens when a topic is created, grows, moves or is deleted |
//! | `service` | what the node calls: start, maintenance, metrics |

mod acks;
mod admission;
mod allowance;
mod append;
mod backlog;
mod blocking_table;
mod bounds;
mod checkpoint;
mod chunks;
mod compaction;
mod configuration;
mod creation;
mod cursor_log;
mod cursors;
mod dedup;
mod error;
mod expiry;
mod front;
mod hooks;
mod http;
mod inflow;
mod leading;
mod ledgers;
mod limits;
mod login;
mod lookup;
mod moves;
mod names;
mod node_calls;
mod non_persistent;
mod notes;
mod outbox;
mod partition;
mod partitions;
mod parts;
mod permissions;
mod policies;
mod rates;
mod reload;
mod report;
mod resumption;
mod retention;
mod rules;
mod runtime;
mod schemas;
mod service;
mod session;
mod settings;
mod shared_schemas;
mod site;
#[cfg(test)]
mod tests;
mod topics;
mod transactions;
mod upkeep;
mod websocket;
pub mod wire;

pub use front::Front;
pub use http::state::{check_name, check_policy};
pub use http::{serve_http, serve_nodes};
pub use runtime::{Executor, Task, set_executor};
pub use session::{serve, serve_connection};
pub use settings::{ENCRYPTED, PLAIN, Settings};
pub use websocket::serve_gateways;
