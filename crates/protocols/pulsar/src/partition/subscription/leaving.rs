//! A subscription whose partition gets another leader: holding its messages back, and sending its consumers there.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_catalog::Consumers;
use thetis_cursor::Cursor;
use thetis_meta::{MetaStore, Write};
use thetis_stream::Stream;

use super::{Link, Subscription};
use crate::resumption;
use crate::runtime;
use crate::settings::Urls;

const SAVE_RETRY_PAUSE: Duration = Duration::from_secs(1);

impl Consumers for Subscription {
    fn stream(&self) -> &Stream {
        &self.stream
    }

    fn unfinished_count(&self) -> usize {
        let inner = self.inner.lock();
        inner.links.keys().map(|id| inner.delivery.figures(*id).1).sum()
    }

    fn are_in_transaction(&self) -> bool {
        !self.inner.lock().pending.is_empty()
    }

    fn hold_back(&self, is_held_back: bool) {
        self.is_held_back.store(is_held_back, Ordering::Relaxed);
        self.wake.notify_one();
    }
}

impl Subscription {
    /// Whether it has consumers that get their unacknowledged messages again after a reconnect. A reader goes on where it is.
    pub(crate) fn redelivers(&self) -> bool {
        let inner = self.inner.lock();
        !inner.links.is_empty() && !inner.cuts.is_reader
    }

    /// The write that keeps its position for a consumer that comes back, unless the cursor log does that.
    pub(crate) fn resumption(&self) -> Option<Write> {
        let is_lost = !self.is_durable() && self.partition.upgrade()?.name.is_persistent;
        is_lost.then(|| self.position_write())
    }

    fn position_write(&self) -> Write {
        let (stream, now_ms) = (self.stream.id(), self.clock.wall_ms());
        resumption::put(stream, &self.name, self.with_cursor(Cursor::mark), now_ms)
    }

    /// Whether this node has kept even the first message from a consumer, because its rights may be outdated.
    fn withholds_start(&self) -> bool {
        let has_messages = self.with_cursor(Cursor::mark) < self.stream.committed_end();
        let is_denied_start = |it: &Link| it.activity.sent_at.first_ms == 0 && !it.may_read();
        has_messages && self.inner.lock().links.values().any(|it| is_denied_start(it))
    }

    /// Such a consumer would skip those messages. So it waits for the metadata, however long this node lacks that.
    async fn send_away_once_saved(self: Arc<Self>, urls: Urls, meta: Arc<dyn MetaStore>) {
        while !self.is_idle() {
            // Otherwise each try would block a thread.
            let may_succeed = self.inner.lock().links.values().all(|it| it.may_read());
            if may_succeed && resumption::save(meta.clone(), vec![self.position_write()]).await {
                break;
            }
            runtime::sleep(SAVE_RETRY_PAUSE).await;
        }
        self.send_to(&urls);
        self.is_leaving.store(false, Ordering::Relaxed);
    }
}

/// Sends the consumers of `all` to `urls`, each once its position is saved in `meta`.
pub(crate) fn send_away(all: Vec<Arc<Subscription>>, urls: Urls, meta: Arc<dyn MetaStore>) {
    let (mut waiting, mut writes) = (Vec::new(), Vec::new());
    for subscription in all {
        match subscription.resumption().filter(|_| !subscription.is_idle()) {
            None => subscription.send_to(&urls),
            // A second write could come after its client is back.
            Some(_) if subscription.is_leaving.swap(true, Ordering::Relaxed) => {}
            Some(_) if subscription.withholds_start() => {
                runtime::spawn(subscription.send_away_once_saved(urls.clone(), meta.clone()));
            }
            Some(write) => {
                writes.push(write);
                waiting.push(subscription);
            }
        }
    }
    if !waiting.is_empty() {
        runtime::spawn(async move {
            resumption::save(meta, writes).await;
            for subscription in waiting {
                subscription.send_to(&urls);
                subscription.is_leaving.store(false, Ordering::Relaxed);
            }
        });
    }
}
