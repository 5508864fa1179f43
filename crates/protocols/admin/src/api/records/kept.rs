//! The large values that a leader keeps between the pieces of their downloads, so that each is expanded and decoded once.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::body::Bytes;
use parking_lot::Mutex;
use thetis_types::account::{Account, Charge, Purpose};
use thetis_types::boxed;
use tokio::time::{Instant, sleep_until};

/// How long a value is kept after its last piece was asked for. The leader does not learn that a client has left.
const UNUSED_MAX: Duration = Duration::from_secs(10);

/// Several values together take at most this fraction of the node's account, and at most so many bytes.
const ACCOUNT_DIVISOR: usize = 4;
const BYTES_MAX: usize = 256 << 20;

/// By the number of the download.
static KEPT: Mutex<BTreeMap<u64, Kept>> = Mutex::new(BTreeMap::new());

struct Kept {
    value: Bytes,
    until: Instant,
    _charge: Charge,
}

/// Keeps what `copy` makes, which has `bytes`, if there is room. Otherwise the next piece makes the value again.
pub(super) fn keep(download: u64, account: &Account, bytes: usize, copy: impl FnOnce() -> Bytes) {
    let mut kept = KEPT.lock();
    let others: usize = kept.values().map(|it| it.value.len()).sum();
    let bytes_max = (account.bytes_max() / ACCOUNT_DIVISOR).min(BYTES_MAX);
    if others > 0 && others + bytes > bytes_max {
        return;
    }
    let charge = account.count(Purpose::Decoding, bytes);
    kept.insert(
        download,
        Kept { value: copy(), until: Instant::now() + UNUSED_MAX, _charge: charge },
    );
    tokio::spawn(boxed(async move {
        let until = || KEPT.lock().get(&download).map(|it| it.until);
        while let Some(until) = until().filter(|it| *it > Instant::now()) {
            sleep_until(until).await;
        }
        KEPT.lock().remove(&download);
    }));
}

/// The value of a download. It is forgotten if it ends within `sent_bytes`.
pub(super) fn get(download: u64, sent_bytes: usize) -> Option<Bytes> {
    let mut kept = KEPT.lock();
    let found = kept.get_mut(&download)?;
    found.until = Instant::now() + UNUSED_MAX;
    let value = found.value.clone();
    if value.len() <= sent_bytes {
        kept.remove(&download);
    }
    Some(value)
}
