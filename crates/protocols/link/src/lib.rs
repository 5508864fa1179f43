//! Links: copy topics from another cluster at the same offsets, with all that belongs to them, until they are switched over
//! (docs/design/links.md). Also the Kafka [`client`] that links and the commands share.
//!
//! A module uses only those before it in this table:
//!
//! | from bottom to top | owns |
//! |---|---|
//! | `client` | connections to any server of the Kafka protocol |
//! | `fault` | why something was not done |
//! | `fingerprint` | checksums of records, by which two logs are compared |
//! | `follow` | one partition: what to fetch, what to append, when to stop |
//! | `legacy` | converting the message formats 0 and 1 |
//! | `oauth` | the login with OAUTHBEARER |
//! | `msk` | the login to Amazon MSK with IAM |
//! | `choice` | which topics a list of names chooses |
//! | `remarks` | sentences about many things at once |
//! | `reconcile` | the one rule by which state follows its source |
//! | `records` | links and switches in metadata |
//! | `here` | the cluster into which links copy |
//! | `source` | the requests to the cluster that they copy from |
//! | `side` | reading a partition there for a comparison |
//! | `keys` | comparing the last value of each key |
//! | `baseline` | the record of what a link has written |
//! | `registry` | copying the schemas of a registry |
//! | `remote` | the settings of a link, checked and ready for use |
//! | `identity` | whether the source is still the same cluster |
//! | `partition` | a copied partition on this node, with its lag and its fault |
//! | `link` | a link on this node |
//! | `state` | copying topics, settings, policies, ACLs and positions |
//! | `gaps` | what the source has compacted before it was copied |
//! | `fetcher` | the thread that fetches from one broker |
//! | `router` | the job that gives each partition to its fetcher |
//! | `verify` | comparing a copy with its source |
//! | `rescue` | the records that a source has beyond a switch |
//! | `sync` | the job that copies all but the records |
//! | `calls` | what nodes ask each other |
//! | `status` | what operators are told |
//! | `plan` | the dry run |
//! | `switch` | promotion and failover |
//! | `service` | all links of a node |

mod baseline;
mod calls;
mod choice;
pub mod client;
mod fault;
mod fetcher;
mod fingerprint;
pub mod follow;
mod gaps;
mod here;
mod identity;
mod keys;
mod legacy;
mod link;
mod msk;
mod oauth;
mod partition;
mod plan;
mod reconcile;
mod records;
mod registry;
mod remarks;
mod remote;
mod rescue;
mod router;
mod service;
mod side;
mod source;
mod state;
mod status;
mod switch;
mod sync;
mod verify;

pub use here::Here;
pub use records::pause_all;
pub use remote::SYSTEM_AUTHORITIES;
pub use service::Service;
