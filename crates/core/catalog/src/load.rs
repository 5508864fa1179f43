//! Loading topics: one when it is asked for by its name, the others in pages, while clients are served already. Owns who
//! waits for all of them.

use std::collections::BTreeSet;
use std::sync::Arc;

use thetis_meta::{Key, KeyRange, PAGE_ITEMS_MAX};
use thetis_stream::OpenReport;
use thetis_types::clock::EverySecond;
use thetis_types::sync::{Condvar, Mutex};

use crate::bucket::Bucket;
use crate::topics::ByName;
use crate::{Catalog, CatalogError, restored, topic_at};

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum State {
    #[default]
    Loading,
    Failed,
    Loaded,
}

/// Whether all topics are loaded.
#[derive(Default)]
pub(crate) struct Loading {
    state: Mutex<State>,
    /// There are more, or all.
    changed: Condvar,
}

impl Loading {
    pub(crate) fn is_done(&self) -> bool {
        *self.state.lock() == State::Loaded
    }

    /// No more topics are loaded: all are, or some cannot be.
    pub(crate) fn end(&self, is_done: bool) {
        *self.state.lock() = if is_done { State::Loaded } else { State::Failed };
        self.changed.notify_all();
    }

    /// What `look` finds, if need be once all topics are loaded.
    pub(crate) fn wait_for<T>(&self, look: impl Fn() -> Option<T>) -> Option<T> {
        let mut state = self.state.lock();
        loop {
            match look() {
                None if *state == State::Loading => self.changed.wait(&mut state),
                found => return found,
            }
        }
    }
}

impl Catalog {
    /// Loads all topics that are not loaded yet, and their streams; deletes the streams of topics that never got their
    /// name. Others may use the catalog meanwhile.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood. Some topics may be missing.
    #[expect(clippy::mutable_key_type, reason = "the name of a topic never changes")]
    pub fn load(&self) -> Result<OpenReport, CatalogError> {
        let store = self.store();
        let loaded = store.load().map_err(CatalogError::from);
        let loaded = loaded.and_then(|report| self.load_topics().map(|()| report));
        let loaded = loaded.and_then(|report| {
            let _act = self.acts.lock();
            restored::examine(self, store).map(|()| report)
        });
        self.loading.end(loaded.is_ok());
        let report = loaded?;
        let _act = self.acts.lock();
        self.join(store)?;
        // The index grew in order, which leaves it half empty. Made at once it is full.
        let by_name: BTreeSet<ByName> = self.list().into_iter().map(ByName).collect();
        let grown = self.topics.write().replace_names(by_name);
        drop(grown);
        if let Some(objects) = &self.objects {
            self.bucket.get_or_init(|| Bucket::new(objects.clone(), self.list()));
        }
        Ok(report)
    }

    pub(crate) fn load_topics(&self) -> Result<(), CatalogError> {
        let environment = &self.shards.environment;
        let mut telling = EverySecond::of(&*environment.clock);
        let mut count = 0;
        let mut range = Some(KeyRange::under(Key::of("topic")));
        while let Some(part) = range {
            if telling.is_due() {
                tracing::info!(topics = count, "loading the topics");
            }
            // For one page at a time: nobody changes these topics meanwhile, and a client that wants to waits little.
            let act = self.acts.lock();
            let page = environment.meta.range(&part, PAGE_ITEMS_MAX)?;
            count += page.items.len();
            let mut loaded = Vec::with_capacity(page.items.len());
            for item in page.items {
                let topic = topic_at(&item.key, &item.stored, &self.shards, &self.defaults())?;
                loaded.push(Arc::new(topic));
            }
            let mut topics = self.topics.write();
            loaded.into_iter().for_each(|topic| topics.insert(topic));
            drop(topics);
            drop(act);
            self.loading.changed.notify_all();
            range = page.next;
        }
        Ok(())
    }
}
