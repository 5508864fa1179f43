//! The keys of an identity provider, which change while the node runs. Owns when they are read again, and that the last
//! good ones stay. How a URL is fetched is the caller's.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use thetis_input::encoding;
use thetis_types::clock::Clock;

use super::key::{self, Key};
use super::{Claims, Signed, TokenError};

/// The shortest time between two fetches that tokens cause. Anybody can send a token.
pub(super) const FETCH_PAUSE: Duration = Duration::from_secs(5);

/// Logins that wait for a fetch at a time. Each holds a thread, so further ones are refused at once.
const WAITING_MAX: usize = 16;

/// Fetches a document, within a few seconds. Blocks.
type Fetch = Box<dyn Fn() -> Result<Vec<u8>, String> + Send + Sync>;

/// Public keys from a file or a URL.
pub struct KeySet {
    source: Source,
    keys: RwLock<Arc<[Key]>>,
    /// The document that was read last, and what was wrong with it. Locked while the next one is read, so that an older
    /// one never replaces a newer one.
    last: Mutex<Option<(Vec<u8>, Option<String>)>>,
}

enum Source {
    /// Read for each token, so that new keys are known at once.
    File(PathBuf),
    Url(Remote),
}

struct Remote {
    url: String,
    fetch: Fetch,
    /// When the last fetch ended that a token caused, on the monotonic clock.
    asked: Mutex<Option<Duration>>,
    waiting: AtomicUsize,
}

impl KeySet {
    /// The keys of a file. There are none before the first [`KeySet::refresh`] or token.
    #[must_use]
    pub fn in_file(path: &Path) -> KeySet {
        KeySet::new(Source::File(path.to_owned()))
    }

    /// The same for the document that `fetch` gets from `url`. It blocks, for a few seconds at most.
    #[must_use]
    pub fn at_url(
        url: &str,
        fetch: impl Fn() -> Result<Vec<u8>, String> + Send + Sync + 'static,
    ) -> KeySet {
        KeySet::new(Source::Url(Remote {
            url: url.to_owned(),
            fetch: Box::new(fetch),
            asked: Mutex::default(),
            waiting: AtomicUsize::new(0),
        }))
    }

    fn new(source: Source) -> KeySet {
        KeySet { source, keys: RwLock::default(), last: Mutex::default() }
    }

    /// Reads the keys again. Blocks.
    ///
    /// # Errors
    /// They cannot be read; the previous ones stay.
    pub fn refresh(&self) -> Result<(), TokenError> {
        let mut last = self.last.lock();
        let (place, bytes) = match &self.source {
            Source::File(path) => (path.display().to_string(), read_bytes(path)),
            Source::Url(remote) => (remote.url.clone(), (remote.fetch)()),
        };
        let unusable = |why| TokenError::Keys { place: place.clone(), why };
        let bytes = bytes.map_err(unusable)?;
        last.take_if(|(known, _)| *known != bytes);
        let (_, fault) = last.get_or_insert_with(|| {
            let taken = key::public(&bytes).map(|keys| {
                if keys.is_empty() {
                    tracing::warn!("{place} has no key for signatures, so no token is accepted");
                }
                *self.keys.write() = keys.into();
            });
            (bytes, taken.err())
        });
        fault.clone().map_or(Ok(()), |why| Err(unusable(why)))
    }

    /// The claims of a token that one of the keys has signed. Blocks.
    pub(super) fn verify(
        &self,
        token: &Signed<'_>,
        clock: &dyn Clock,
    ) -> Result<Claims, TokenError> {
        let verify = || {
            let keys = Arc::clone(&self.keys.read());
            token.verify(&keys)
        };
        match &self.source {
            Source::File(_) => {
                // The node watches the file, and says once what is wrong with it.
                let _ = self.refresh();
                verify()
            }
            // The provider may have a new key, also under the name of an old one.
            Source::Url(remote) => verify().or_else(|_| {
                self.ask_again(remote, clock);
                verify()
            }),
        }
    }

    /// Fetches the keys or waits for the fetch that is running, unless one has just ended.
    fn ask_again(&self, remote: &Remote, clock: &dyn Clock) {
        if remote.waiting.fetch_add(1, Ordering::Relaxed) < WAITING_MAX {
            let mut asked = remote.asked.lock();
            if asked.is_none_or(|at| clock.monotonic() >= at + FETCH_PAUSE) {
                if let Err(error) = self.refresh() {
                    tracing::warn!(%error, "keeping the previous keys of tokens");
                }
                *asked = Some(clock.monotonic());
            }
        }
        remote.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The keys that `parse` finds in a file.
pub(super) fn read_file(
    path: &Path,
    parse: fn(&[u8]) -> Result<Vec<Key>, String>,
) -> Result<Vec<Key>, TokenError> {
    let keys = read_bytes(path).and_then(|bytes| parse(&bytes));
    keys.map_err(|why| TokenError::Keys { place: path.display().to_string(), why })
}

fn read_bytes(path: &Path) -> Result<Vec<u8>, String> {
    encoding::read_bytes(path, encoding::TEXT_BYTES_MAX).map_err(|error| error.to_string())
}
