//! The names that `Catalog` had in the releases up to 0.5.0. A program reaches them through `Thetis::catalog`, so they stay.
//! Add none.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use thetis_meta::{Guard, Key, MetaError, MetaStore};
use thetis_stream::{Earlier, ShardCalls, Store, Stream};
use thetis_types::{Entry, Offset, ShardId, StreamId};

use crate::undo::kept_topic::Acls;
use crate::{
    AssignError, Assigner, Catalog, CatalogError, Closed, Components, Cut, Drains, Gate, HookError,
    KeptTopic, Loss, MoveRequest, Outlook, Passed, RecordSchemas, ReplicaError, Restoring, Settled,
    ShardReplicas, SiteState, TableFlusher, Topic, TopicHooks, Unread, ValidationError,
};

/// Declares deprecated aliases: `component.method as old_name(parameters) -> result;`.
macro_rules! aliases {
    ($($component:ident.$new:ident as $old:ident$(<$generic:ident>)?($($name:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        impl Components {$(
            #[doc = concat!("Call `", stringify!($component), ".", stringify!($new), "`.")]
            #[deprecated(since = "0.6.0", note = "call the component that its documentation names")]
            pub fn $old$(<$generic>)?(&self, $($name: $type),*) $(-> $result)? {
                self.$component.$new($($name),*)
            }
        )*}
    };
}

aliases! {
    hooks.set_site_state as set_site_state(state: Weak<dyn SiteState>);
    hooks.site_state as site_state() -> Option<Arc<dyn SiteState>>;
    hooks.register as register(hooks: Weak<dyn TopicHooks>);
    hooks.prepare_removal as prepare_removal(topic: &Topic, stream: &Stream) -> Result<(), CatalogError>;
    hooks.set_record_schemas as set_record_schemas(schemas: Weak<dyn RecordSchemas>);
    hooks.record_schemas as record_schemas() -> Result<Arc<dyn RecordSchemas>, String>;
    hooks.validate as validate(topic: &Topic, entry: &Entry) -> Result<(), ValidationError>;
    announcements.send_with as announce_with(call_all: impl Fn(&[u8]) + Send + Sync + 'static);
    announcements.follow as follow_announcements(prefix: Key, follower: impl Fn(&[Key]) -> Result<(), HookError> + Send + Sync + 'static);
    announcements.send as announce(keys: &[Key]);
    announcements.receive as hear(announcement: &[u8]);
    assignments.set_assigner as set_assigner(assigner: Arc<dyn Assigner>);
    assignments.check as check_assignment(replicas: &[u32]) -> Result<(), AssignError>;
    assignments.shard_with as shard_with(replicas: &[u32]) -> Result<ShardId, AssignError>;
    assignments.elect_preferred as elect_preferred(shard: ShardId) -> Result<bool, AssignError>;
    leadership.set_replicas as set_replicas(shard: ShardId, replicas: Option<Arc<dyn ShardReplicas>>);
    leadership.confirm as confirm(stream: StreamId) -> Result<(), ReplicaError>;
    leadership.confirm_shard as confirm_shard(shard: ShardId) -> Result<(), ReplicaError>;
    leadership.guard as guard(stream: StreamId) -> Result<Option<Guard>, ReplicaError>;
    leadership.check_replicas as check_replicas(stream: StreamId, min: usize) -> Result<(), ReplicaError>;
    leadership.wait_for_replicas as wait_for_replicas(stream: StreamId, min: usize) -> Result<(), ReplicaError>;
    leadership.wait_for_replicas_of as wait_for_replicas_of(part: StreamId, min: usize) -> Result<(), ReplicaError>;
    leadership.confirm_served as confirm_served(stream: &Stream) -> Result<(), ReplicaError>;
    leadership.fenced_meta as fenced_meta(stream: &Stream) -> Result<Arc<dyn MetaStore>, ReplicaError>;
    admission.set_gate as set_gate(stream: StreamId, gate: Weak<dyn Gate>);
    admission.check_open as check_open(topic: &Topic, stream: &Stream) -> Result<(), Closed>;
    setting_support.refuse as refuse_settings(prefix: &'static str, why: Option<String>);
    setting_support.drop_unreadable_defaults as drop_unreadable_defaults(configs: &mut BTreeMap<String, String>);
    tables.set_flusher as set_table_flusher(flusher: Weak<dyn TableFlusher>);
    tables.set_offset as set_table_offset(stream: StreamId, offset: Option<Offset>);
    tables.offset as table_offset(topic: &Topic, stream: &Stream) -> Option<Offset>;
    losses.search_readers_with as search_readers_with(search: impl Fn(&[Cut<'_>]) -> Unread + Send + Sync + 'static);
    losses.note as note_losses(losses: &[(Cut<'_>, Loss)]);
    losses.lost_records as lost_records() -> BTreeMap<String, u64>;
    losses.recent as recent_losses(topic: Option<&str>) -> Result<Vec<(String, Loss)>, MetaError>;
    link_holds.set as hold_for_link(holder: &str, topics: Vec<(Arc<Topic>, Vec<u64>)>) -> Result<(), HookError>;
    link_holds.held_from as held_for_links(topic: &Topic, stream: &Stream) -> Result<Offset, HookError>;
    handovers.get as handed_over(stream: &Stream, protocol: &str) -> Result<Option<Vec<u8>>, CatalogError>;
    handovers.clear as clear_handover(stream: &Stream, protocol: &str) -> Result<(), CatalogError>;
    moves.follow_places as follow_places() -> Result<(), CatalogError>;
    moves.wait_for_places as wait_for_places(at_most: Duration);
    moves.refresh_places as refresh_places() -> Result<(), CatalogError>;
    moves.refresh_place as refresh_place(topic: &Topic, stream: StreamId) -> Result<(), CatalogError>;
    moves.move_now as move_now(topic: &Topic, stream: &Stream, request: &MoveRequest) -> Result<(), CatalogError>;
    moves.request as request_moves(moves: &[(StreamId, MoveRequest)]) -> Result<(), CatalogError>;
    moves.requested as requested_moves() -> Result<Vec<(StreamId, MoveRequest)>, CatalogError>;
    moves.cancel as cancel_move(stream: StreamId) -> Result<bool, CatalogError>;
    moves.run as run_moves(goes_on: &dyn Fn() -> bool) -> Result<bool, CatalogError>;
    moves.settle_consumers as settle_consumers(streams: &[Stream]) -> Settled<'_>;
    earlier_parts.set_calls as set_calls(calls: Arc<dyn ShardCalls>);
    earlier_parts.respond as answer_part(request: &[u8]) -> Vec<u8>;
    earlier_parts.of as earlier_parts(stream: StreamId) -> Result<Option<Vec<Earlier>>, CatalogError>;
    earlier_parts.count_in as parts_left_in(shard: ShardId) -> usize;
    earlier_parts.collect as collect_parts();
    earlier_parts.drains_in as drains_in(shard: ShardId) -> usize;
    earlier_parts.set_drain_rate as set_drain_rate(bytes_per_second: u64);
    earlier_parts.drain_some as drain_some(queue: Drains, goes_on: &dyn Fn() -> bool) -> bool;
    earlier_parts.withhold_local_streams as withhold_local_streams(store: &Store) -> Result<bool, CatalogError>;
    earlier_parts.abandon_withheld as abandon_withheld(store: &Store) -> Result<(), CatalogError>;
    closings.confirm as confirm_deletions() -> Result<(), CatalogError>;
    grace_periods.watch_acls as watch_acls(of: impl Fn(&str) -> Acls + Send + Sync + 'static);
    grace_periods.period_ms as undo_ms(topic: &Topic) -> i64;
    grace_periods.being_kept as being_kept(name: &str) -> Result<Option<Arc<KeptTopic>>, CatalogError>;
    grace_periods.records_until as undo_until(topic: &Topic, stream: &Stream) -> Option<i64>;
    deletions.finish as finish_deletions();
    deletions.finish_for as finish_deletions_of(hooks: &[Arc<dyn TopicHooks>]);
    trimmer.retain_topic as retain_topic(topic: &Arc<Topic>) -> Result<usize, HookError>;
    trimmer.delete_records as delete_records(topic: &Topic, stream: &Stream, before: Offset) -> Result<Offset, CatalogError>;
    trimmer.would_expire_again as would_expire_again(topic: &Topic, streams: &[&Stream]) -> Result<bool, HookError>;
    trimmer.await_trims as await_trims();
    trimmer.trim_copies as trim_copies(cuts: &[(Cut<'_>, Passed)]) -> Result<(), HookError>;
    trimmer.with_outlook as with_outlook<T>(ask: impl FnOnce(&Outlook<'_>) -> T) -> Result<T, HookError>;
    trimmer.is_short_of_space as is_short_of_space(stream: &Stream) -> bool;
    undo.purge as purge(kept: &KeptTopic) -> Result<(), CatalogError>;
    undo.restore_records as restore_records(stream: &Stream, from: Offset) -> Result<(), CatalogError>;
    undo.purge_records as purge_records(stream: &Stream) -> Result<(), CatalogError>;
    undo.check_restore as check_restore(kept: &KeptTopic, how: Restoring) -> Result<(), CatalogError>;
    undo.restore as restore(kept: &KeptTopic, how: Restoring) -> Result<Arc<Topic>, CatalogError>;
}

// A path such as `Catalog::get` does not follow `Deref`.
impl Catalog {
    /// See [`Registry::get`](crate::Registry::get).
    #[must_use]
    #[inline]
    pub fn get(&self, name: &str) -> Option<Arc<Topic>> {
        self.registry.get(name)
    }

    /// See [`Registry::find`](crate::Registry::find).
    ///
    /// # Errors
    /// As there.
    pub fn find(&self, name: &str) -> Result<Option<Arc<Topic>>, CatalogError> {
        self.registry.find(name)
    }

    /// See [`Registry::list`](crate::Registry::list).
    #[must_use]
    pub fn list(&self) -> Vec<Arc<Topic>> {
        self.registry.list()
    }
}
