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
}

/// Sends the consumers of `all` to `urls`, each once its position is saved in `meta`.
pub(crate) fn send_away(all: Vec<Arc<Subscription>>, urls: Urls, meta: Arc<dyn MetaStore>) {
    let (mut waiting, mut writes) = (Vec::new(), Vec::new());
    for subscription in all {
        match subscription.resumption().filter(|_| !subscription.is_idle()) {
            None => subscription.send_to(&urls),
            // A second write could come after its client is back.
            Some(_) if subscription.is_leaving.swap(true, Ordering::Relaxed) => {}
            Some(_) if withholds_start(&subscription) => {
                runtime::spawn(send_away_once_saved(subscription, urls.clone(), meta.clone()));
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

/// Whether this node has kept even the first message from a consumer, because its rights may be outdated.
fn withholds_start(subscription: &Subscription) -> bool {
    let has_messages = subscription.with_cursor(Cursor::mark) < subscription.stream.committed_end();
    let is_denied_start = |it: &Link| it.activity.sent_at.first_ms == 0 && !it.may_read();
    has_messages && subscription.inner.lock().links.values().any(|it| is_denied_start(it))
}

/// Such a consumer would skip those messages. So it waits for the metadata, however long this node lacks that.
async fn send_away_once_saved(
    subscription: Arc<Subscription>,
    urls: Urls,
    meta: Arc<dyn MetaStore>,
) {
    while !subscription.is_idle() {
        // Otherwise each try would block a thread.
        let may_succeed = subscription.inner.lock().links.values().all(|it| it.may_read());
        if may_succeed && resumption::save(meta.clone(), vec![subscription.position_write()]).await
        {
            break;
        }
        runtime::sleep(SAVE_RETRY_PAUSE).await;
    }
    subscription.send_to(&urls);
    subscription.is_leaving.store(false, Ordering::Relaxed);
}
