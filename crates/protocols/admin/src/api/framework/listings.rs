//! The rest of the lists that clients are paging through, so that a whole list costs no more than its length. Owns how long a
//! rest is kept. It serves one request: that of the same user, under the same ACLs, for the next page.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_types::account::{Charge, Purpose};
use thetis_types::boxed;
use tokio::task::AbortHandle;

use super::request::Request;

/// How long a rest waits for its client.
const KEPT_FOR: Duration = Duration::from_secs(10);
/// Rests that are kept. The oldest goes for a new one.
const RESTS_MAX: usize = 16;
/// The memory of an item with its texts, as a multiple of its own size.
const BYTES_PER_BYTE: usize = 3;

/// The lists that clients are paging through.
#[derive(Default)]
pub struct Listings(Arc<Mutex<VecDeque<Rest>>>);

struct Rest {
    /// Its list, and its position there.
    key: (String, usize),
    items: Box<dyn Any + Send>,
    _memory: Charge,
    _expiry: Expiry,
}

/// Ends the task that would remove a rest.
struct Expiry(AbortHandle);

impl Drop for Expiry {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Who asks for which list.
fn list_of(Request { caller, uri, .. }: &Request) -> String {
    let params = uri.query().unwrap_or_default().split('&');
    let params = params.filter(|it| !it.starts_with("cursor=") && !it.starts_with("limit="));
    let who = (caller.user(), caller.host(), caller.is_free(), caller.generation());
    format!("{:?}", (who, uri.path(), Vec::from_iter(params.filter(|it| !it.is_empty()))))
}

impl Listings {
    /// Keeps the `items` from the position `start` on, which take `bytes` without their texts, if the node has room.
    pub(super) fn keep(
        &self,
        request: &Request,
        start: usize,
        bytes: usize,
        items: Box<dyn Any + Send>,
    ) {
        let (account, bytes) = (&request.backend.clients.account, BYTES_PER_BYTE * bytes);
        if bytes > account.free_bytes(Purpose::Caches) {
            return;
        }
        let (key, all) = ((list_of(request), start), Arc::downgrade(&self.0));
        let mut rests = self.0.lock();
        rests.retain(|it| it.key != key);
        if rests.len() == RESTS_MAX {
            rests.pop_front();
        }
        let expired = key.clone();
        let expiry = tokio::spawn(boxed(async move {
            tokio::time::sleep(KEPT_FOR).await;
            all.upgrade().inspect(|all| all.lock().retain(|it| it.key != expired));
        }));
        rests.push_back(Rest {
            key,
            items,
            _memory: account.count(Purpose::Caches, bytes),
            _expiry: Expiry(expiry.abort_handle()),
        });
    }

    /// What was kept for this request. A first page ends the earlier walks through its list: they know an older state.
    pub(super) fn take(&self, request: &Request, start: usize) -> Option<Box<dyn Any + Send>> {
        let (key, mut rests) = ((list_of(request), start), self.0.lock());
        rests.retain(|it| start > 0 || it.key.0 != key.0);
        let place = rests.iter().position(|it| it.key == key)?;
        Some(rests.remove(place)?.items)
    }
}
