//! Watchers: a consumer of a pattern is told when matching topics are created or deleted.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use thetis_access::{Caller, Operation, Resource};
use thetis_pattern::{Pattern, PatternError, with_pattern};
use tokio::sync::Mutex;
use tokio::task::block_in_place;

use super::Session;
use crate::allowance::Charge;
use crate::bounds;
use crate::error::Refused;
use crate::front::Front;
use crate::names::TopicName;
use crate::outbox::Outbox;
use crate::wire::{Command, ServerError, WatchTopics, WatchTopicsSuccess, WatchTopicsUpdate};

/// Watchers of one connection.
const WATCHERS_MAX: usize = 100;

/// Bytes of memory for a watcher, and for each name that it knows, besides their text.
const WATCHER_BYTES: usize = 2 << 10;
const NAME_BYTES: usize = 64;

/// Time between two looks at whether the catalog has changed. Changes within it make one update.
const LOOK_PAUSE: Duration = Duration::from_millis(250);

/// The names of the topics and partitions that match.
struct Listed {
    names: BTreeSet<String>,
    hash: String,
    _charge: Charge,
}

struct Watcher {
    front: Arc<Front>,
    caller: Arc<Caller>,
    id: u64,
    namespace: String,
    /// Compiled for each look: that is quick, and a compiled one may take megabytes.
    pattern: String,
    /// Of its connection, whose watchers look one after the other.
    turn: Arc<Mutex<()>>,
}

impl Watcher {
    /// The first rises when topics change, the second when rights do.
    fn changes(&self) -> (u64, u64) {
        (self.front.catalog.changes(), self.caller.generation())
    }

    /// Whether a topic that has changed since `changes` may match.
    async fn is_concerned(&self, changes: u64) -> bool {
        let Some(names) = self.front.catalog.changed_since(changes) else { return true };
        let names = names.iter().filter_map(|name| TopicName::of_stored(name));
        let names: Vec<TopicName> = names.filter(|name| name.namespace == self.namespace).collect();
        if names.is_empty() {
            return false;
        }
        let _turn = self.turn.lock().await;
        let any = with_pattern(&self.front.settings.clients, &self.pattern, |pattern| {
            for name in &names {
                if is_match(pattern, &name.to_string())? {
                    return Ok(true);
                }
            }
            Ok(false)
        });
        any.await.unwrap_or(true)
    }

    async fn list(&self) -> Result<Listed, Refused> {
        let _turn = self.turn.lock().await;
        let clients = &self.front.settings.clients;
        let listed = with_pattern(clients, &self.pattern, |pattern| {
            Ok(self.charged(self.matching(pattern)?))
        });
        let refused = |error| Refused::not_allowed(format!("{error}"));
        listed.await.map_err(refused)?
    }

    fn matching(&self, pattern: &mut Pattern) -> Result<BTreeSet<String>, PatternError> {
        let mut names = BTreeSet::new();
        for (name, count) in self.front.topics.counts(|name| name.namespace == self.namespace) {
            let text = name.to_string();
            if is_match(pattern, &text)?
                && self.caller.may(Operation::Describe, Resource::Topic, &name.stored())
            {
                names.extend((0..count).map(|index| name.with_partition(index).to_string()));
                names.extend((count == 0).then_some(text));
            }
        }
        Ok(names)
    }

    fn charged(&self, names: BTreeSet<String>) -> Result<Listed, Refused> {
        let bytes: usize = names.iter().map(|name| NAME_BYTES + name.len()).sum();
        let charge =
            self.front.allowances.clients.charge(WATCHER_BYTES + self.pattern.len() + bytes)?;
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&names);
        Ok(Listed { names, hash: format!("{hash:x}"), _charge: charge })
    }

    /// Sends what has changed since `known` was listed, which was at `changes`.
    async fn follow(self, outbox: Arc<Outbox>, mut known: Listed, mut changes: (u64, u64)) {
        loop {
            tokio::time::sleep(LOOK_PAUSE).await;
            let now = self.changes();
            if outbox.is_full() || now == changes {
                continue;
            }
            if now.1 == changes.1 && !self.is_concerned(changes.0).await {
                changes = now;
                continue;
            }
            let listed = match self.list().await {
                Ok(listed) => listed,
                Err(refused) if refused.error == ServerError::TooManyRequests => continue,
                Err(refused) => {
                    let (user, why) = (self.caller.principal(), refused.message);
                    return tracing::warn!(user, why, "a watcher of topics has ended");
                }
            };
            if listed.hash != known.hash {
                block_in_place(|| outbox.send(&self.update(&known, &listed)));
            }
            known = listed;
            changes = now;
        }
    }

    fn update(&self, before: &Listed, now: &Listed) -> Command {
        Command::WatchTopicsUpdate(WatchTopicsUpdate {
            watcher_id: self.id,
            new_topics: now.names.difference(&before.names).cloned().collect(),
            deleted_topics: before.names.difference(&now.names).cloned().collect(),
            topics_hash: now.hash.clone(),
        })
    }
}

/// Clients send a pattern with or without the domain.
fn is_match(pattern: &mut Pattern, name: &str) -> Result<bool, PatternError> {
    let short = name.strip_prefix("persistent://").unwrap_or(name);
    Ok(pattern.matches(name)? || pattern.matches(short)?)
}

impl Session {
    /// Answers with the matching topics, and starts a task that sends the changes.
    pub(super) async fn watch(
        &mut self,
        watch: WatchTopics,
        caller: Arc<Caller>,
    ) -> Result<(), Refused> {
        let WatchTopics { request_id, watcher_id, namespace, pattern } = watch;
        self.unwatch(watcher_id);
        bounds::at_most("watchers on a connection", self.watchers.len() + 1, WATCHERS_MAX)?;
        bounds::check_name("namespace", &namespace)?;
        let (front, turn) = (self.front.clone(), self.watchers_turn.clone());
        let watcher = Watcher { front, caller, id: watcher_id, namespace, pattern, turn };
        let changes = watcher.changes();
        let known = watcher.list().await?;
        block_in_place(|| {
            self.outbox.send_list(&Command::WatchTopicsSuccess(WatchTopicsSuccess {
                request_id,
                watcher_id,
                topics: known.names.iter().cloned().collect(),
                topics_hash: known.hash.clone(),
            }))
        })?;
        let task = tokio::spawn(watcher.follow(self.outbox.clone(), known, changes));
        self.watchers.insert(watcher_id, task);
        Ok(())
    }

    pub(super) fn unwatch(&mut self, id: u64) {
        if let Some(task) = self.watchers.remove(&id) {
            task.abort();
        }
    }
}
