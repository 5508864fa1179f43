//! Makes a change of metadata take effect on all nodes before its client is told (docs/design/peer-port.md#catching-up). Nodes
//! also follow metadata by themselves, a moment later. So an announcement that fails only costs that moment.

use std::sync::{Arc, OnceLock};

use thetis_meta::{Component, Key, keyspace};
use thetis_types::sync::RwLock;

use crate::{HookError, Registry};

/// Keys in one call.
const KEYS_MAX: usize = 200;

type Follower = Box<dyn Fn(&[Key]) -> Result<(), HookError> + Send + Sync>;
type CallAll = Box<dyn Fn(&[u8]) + Send + Sync>;

component! {
    /// Has all nodes apply a change before its client gets the response.
    pub struct Announcements {
        registry: Arc<Registry>,
    } state {
        /// Each with the prefix of its keys.
        followers: RwLock<Vec<(Key, Follower)>>,
        call_all: OnceLock<CallAll>,
    }
}

impl Announcements {
    /// Has announcements sent with `call_all`, which returns when the other nodes have responded or are given up. Only the
    /// first call counts.
    pub fn send_with(&self, call_all: impl Fn(&[u8]) + Send + Sync + 'static) {
        self.call_all.get_or_init(|| Box::new(call_all));
    }

    /// Has `follower` take over the keys below `prefix` that other nodes announce. It gets them without the prefix, and may block.
    pub fn follow(
        &self,
        prefix: Key,
        follower: impl Fn(&[Key]) -> Result<(), HookError> + Send + Sync + 'static,
    ) {
        self.followers.write().push((prefix, Box::new(follower)));
    }

    /// Waits until the other nodes have read these keys again. Hold no lock that a follower takes: another node may be
    /// announcing, too.
    pub fn send(&self, keys: &[Key]) {
        let Some(call_all) = self.call_all.get() else { return };
        for keys in keys.chunks(KEYS_MAX) {
            let keys = Vec::from_iter(keys.iter().map(Key::as_bytes));
            call_all(&serde_json::to_vec(&keys).expect("numbers are always JSON"));
        }
    }

    /// Takes over what another node announces. Blocks.
    pub fn receive(&self, announcement: &[u8]) {
        if let Err(error) = self.try_receive(announcement) {
            tracing::debug!(%error, "a change from another node will be applied later");
        }
    }

    fn try_receive(&self, announcement: &[u8]) -> Result<(), HookError> {
        let keys: Vec<Vec<u8>> = serde_json::from_slice(announcement)?;
        let below = |prefix: &Key| {
            let rests = keys.iter().filter_map(|key| key.strip_prefix(prefix.as_bytes()));
            rests.map(Key::decode).collect::<Result<Vec<Key>, _>>()
        };
        for key in below(&keyspace::TOPICS.key())? {
            if let [Component::Text(name)] = &key.components()[..] {
                self.registry.refresh_topic(name)?;
            }
        }
        if !below(&keyspace::TOPIC_DEFAULTS.key())?.is_empty() {
            self.registry.refresh_defaults()?;
        }
        for (prefix, follower) in self.followers.read().iter() {
            let its = below(prefix)?;
            if !its.is_empty() {
                follower(&its)?;
            }
        }
        Ok(())
    }
}
