//! Topics, shared by all protocols. Only the catalog names, creates, configures, grows, locates and deletes them.
//!
//! | layer | type | owns |
//! |---|---|---|
//! | top | [`Catalog`] | opening; creating, configuring, growing and deleting topics; the jobs; restored metadata |
//! | top | [`PartitionHandle`] | appends, trims and confirmations of one partition |
//! | middle | the fields of [`Components`] | one feature each, with its state: admission, leadership, moves, retention, undo and others |
//! | bottom | [`Registry`] | the topics in memory and in metadata, and where their partitions are |
//!
//! A topic exists once its record is written (docs/formats/topics.md), by a write on condition that the
//! name is free. The streams of a topic are created before. Streams whose topic is deleted, or whose record was
//! not written, are closed at once and deleted later ([`thetis_stream::Store::abandon`]). After a crash the next open
//! recognises them by their label.

#[macro_use]
mod component;

mod admission;
mod announce;
mod assignment;
pub mod bucket;
mod catalog;
mod change;
mod closing;
mod collision;
mod components;
pub mod config;
mod configure;
#[cfg(feature = "tokio")]
mod confirmations;
mod copies;
mod create;
mod creation_hold;
mod defaults;
mod delete;
mod deletion;
mod environment;
mod error;
mod grow;
mod handle;
mod held;
mod hooks;
mod invariants;
mod leadership;
mod link_holds;
mod loading;
mod locate;
mod losses;
mod lost_positions;
mod maintenance;
mod min_in_sync;
mod moves;
mod names;
mod open;
mod partition;
pub mod producers;
mod record;
mod registry;
mod released;
mod restored;
mod retain;
mod retention;
pub mod safeguards;
mod schemas;
mod segments;
mod shard_replicas;
mod shards;
mod site_state;
mod status;
mod streams;
mod support;
mod tables;
mod topic;
mod topics;
mod unbound;
mod undo;
mod view;

pub use admission::{Admission, AppendRefusal, AppendSource, Closed, ExtraRule, Gate, TrimCause};
pub use announce::Announcements;
pub use assignment::{AssignError, Assigner, Assignments};
pub use catalog::Catalog;
pub use change::Change;
pub use closing::{Closings, FOLLOWED_WITHIN};
pub use components::Components;
pub use config::{ConfigKey, Configs, Defaults, TopicConfig};
pub use configure::with_changes;
#[cfg(feature = "tokio")]
pub use confirmations::{Confirmations, Moment, NotLeader};
pub use copies::{FOLLOWED_SETTINGS, Origin};
pub use creation_hold::{CreationHold, StateFileProgress};
pub use delete::Deletions;
pub use deletion::Deletion;
pub use environment::{Environment, shard_key};
pub use error::CatalogError;
pub use handle::{AdmittedAppend, CheckedAppend, PartitionHandle};
pub use hooks::{Consumers, HookError, Hooks, TopicHooks};
pub use leadership::{Leadership, REPLICAS_MAX, ReplicaError};
pub use link_holds::LinkHolds;
pub use locate::Location;
pub use losses::{Cut, Loss, Losses, Unread};
pub use maintenance::Maintenance;
pub use min_in_sync::MinInSync;
#[cfg(feature = "tokio")]
pub use moves::incoming::IncomingPartitions;
pub use moves::waiting::{hold_unless_moved, is_moving, until_move_ends};
pub use moves::{
    DRAIN_BYTES_PER_SECOND, Drains, EarlierParts, Handovers, MoveRequest, Moves, Place, Places,
    Settled, StoredPlace, move_requests_key, places_key,
};
pub use names::{
    Named, indexes_with_keys, is_kafka_name, partition_name, split_partition_name, topic_of_name,
};
pub use partition::{Partition, Partitions, Segments};
pub use record::{Format, TopicId, TopicRecord, TopicSegment};
pub use registry::Registry;
pub use restored::checksums::{
    ChecksumFeed, ChecksumGeneration, Checksums, KindSet, LINKS_KIND, RARE_KINDS, RIGHTS,
};
pub use restored::generations::advance_first_generation;
pub use restored::lost::{HighWaterMarks, accept_lost_changes, end_sessions, first_schema_id};
pub use restored::{confirm_restore, observe_changes, restored_shards};
pub use retain::protection::{HELD_LIMITS, HeldLimits};
pub use retain::{Held, HeldRecords, Holder, Outlook, Passed, Threat, Trimmer, start_of_last};
pub use retention::{Retention, RetentionPolicies, RetentionPolicy};
pub use schemas::{InvalidRecord, RecordSchemas, ValidationError};
pub use segments::SEGMENTS_MAX;
pub use shard_replicas::ShardReplicas;
pub use site_state::{SitePart, SitePolicies, SiteState};
pub use status::{Applied, Inherited, STATUS, Status};
pub use support::SettingSupport;
pub use tables::{TableFlusher, TableProgress};
pub use thetis_meta::Level;
pub use topic::{PARTITIONS_MAX, Topic, TopicSpec, is_internal};
pub use undo::grace::{GracePeriods, OPEN_TO_ALL};
pub use undo::kept_topic::KeptTopic;
pub use undo::{HiddenRecords, Restoring, Undo};
pub use view::{Node, Shard, View};
