//! Connects to `host:port` without depending on DNS (docs/design/peer-port.md#names). Owns the lookups, their last results,
//! and the address at which each node has last proven its identity.
//!
//! A lookup cannot be cancelled, so it has a thread of its own that nothing joins. Its result serves later connections,
//! even if the caller that began it has given up.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::Poll;
use std::time::Duration;
use std::{io, thread};

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::identity::{Identity, Target};

/// The shortest time between the end of one lookup of a name and the next lookup.
const LOOKUP_PAUSE: Duration = Duration::from_millis(500);

/// How long an address is tried alone, and how long a lookup may take before the previous result is used.
const HEAD_START: Duration = Duration::from_millis(100);

/// A lookup that takes longer is reported, until it is this old.
const SLOW_LOOKUP: Duration = Duration::from_millis(500);
const REPORTED_FOR: Duration = Duration::from_secs(60);

/// How long the addresses of a name are kept while no connection to them succeeds. They may be given to other programs.
const FAILING_MAX: Duration = Duration::from_secs(600);

/// Names that are remembered. One more replaces the name with the oldest lookup.
const NAMES_MAX: usize = 4096;

type Resolve = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// What is known of names. Clones share it; the default is the one of this process, which asks the system.
#[derive(Clone)]
pub struct Names {
    resolve: Arc<Resolve>,
    known: Arc<Mutex<BTreeMap<String, watch::Sender<Name>>>>,
}

#[derive(Clone, Default)]
struct Name {
    /// The result of the last lookup that succeeded.
    resolved: Vec<SocketAddr>,
    /// The node that was last called by this name and has proven its identity, and where.
    proven: Option<(Identity, SocketAddr)>,
    /// When the running lookup began.
    looking_since: Option<Instant>,
    /// When the last lookup ended.
    looked_at: Option<Instant>,
    was_slow: bool,
    error: Option<String>,
    /// The first attempt to connect since the last one that succeeded.
    failing_since: Option<Instant>,
}

impl Name {
    fn proven_for(&self, target: Target) -> Option<SocketAddr> {
        self.proven.filter(|(identity, _)| identity.is(target) != Some(false)).map(|(_, at)| at)
    }

    /// What is wrong with DNS. The text has no figures, because callers log each new text.
    fn trouble(&self, name: &str) -> Option<String> {
        let is_late = self.looking_since.is_some_and(|it| it.elapsed() >= SLOW_LOOKUP);
        let is_recent = self.looked_at.is_some_and(|it| it.elapsed() < REPORTED_FOR);
        match &self.error {
            // A removed node has no address.
            _ if name.is_empty() => None,
            Some(error) if is_recent => Some(format!("DNS does not resolve {name}: {error}")),
            _ => (is_late || (is_recent && self.was_slow))
                .then(|| format!("DNS is slow to resolve {name}")),
        }
    }

    fn unresolved(&self, name: &str) -> io::Error {
        let why = self.trouble(name).unwrap_or_else(|| format!("DNS has not resolved {name} yet"));
        let kind = self.error.as_ref().map_or(io::ErrorKind::TimedOut, |_| io::ErrorKind::NotFound);
        io::Error::new(kind, why)
    }

    /// One error for the `failures` of all addresses. The response of a node says more than an error of the system.
    fn explain(&self, name: &str, failures: Vec<io::Error>) -> io::Error {
        let failure = failures.into_iter().min_by_key(|it| it.get_ref().is_none());
        match (failure, self.trouble(name)) {
            (None, _) => self.unresolved(name),
            (Some(failure), Some(trouble)) if failure.get_ref().is_none() => {
                let why = format!("{trouble}; its last known address fails: {failure}");
                io::Error::new(failure.kind(), why)
            }
            (Some(failure), _) => failure,
        }
    }

    /// Whether a connection to `target` may use the node that it has found `at` an address.
    fn accept(&mut self, target: Target, found: Identity, at: SocketAddr) -> bool {
        match found.is(target) {
            Some(true) => self.proven = Some((found, at)),
            // Without a proof, only DNS says that this is the node.
            None if self.resolved.contains(&at) || self.proven == Some((found, at)) => {}
            _ => return false,
        }
        self.failing_since = None;
        true
    }
}

impl Default for Names {
    fn default() -> Names {
        static SYSTEM: LazyLock<Names> =
            LazyLock::new(|| Names::new(Arc::new(|name| Ok(name.to_socket_addrs()?.collect()))));
        SYSTEM.clone()
    }
}

impl Names {
    pub(super) fn new(resolve: Arc<Resolve>) -> Names {
        Names { resolve, known: Arc::default() }
    }

    /// All addresses of `name`, `host:port`. If the lookup takes longer than `wait`, those of the previous lookup.
    ///
    /// # Errors
    /// The last lookup has failed, or none has ended yet.
    pub async fn resolve(&self, name: &str, wait: Duration) -> io::Result<Vec<SocketAddr>> {
        if let Ok(at) = name.parse() {
            return Ok(vec![at]);
        }
        let entry = self.refresh(name);
        let _ = timeout(wait, lookup_ends(&entry)).await;
        let known = entry.borrow().clone();
        match known.error.is_some() || known.resolved.is_empty() {
            true => Err(known.unresolved(name)),
            false => Ok(known.resolved),
        }
    }

    /// Connects to a server that is no node. Waits up to `wait` for DNS, but only if no address is known.
    ///
    /// # Errors
    /// The name has no address, or none of them accepts the connection.
    pub async fn connect(&self, name: &str, wait: Duration) -> io::Result<TcpStream> {
        let open = |at| async move { Ok((TcpStream::connect(at).await?, Identity::default())) };
        Ok(self.reach(name, Target::Any, wait, open).await?.0)
    }

    /// A sentence for each name whose recent lookup has failed or was slow.
    #[must_use]
    pub fn troubles(&self) -> Vec<String> {
        self.known.lock().iter().filter_map(|(name, it)| it.borrow().trouble(name)).collect()
    }

    /// The address that is known to be that of `target`, without a lookup.
    pub(super) fn proven(&self, name: &str, target: Target) -> Option<SocketAddr> {
        name.parse().ok().or_else(|| self.known.lock().get(name)?.borrow().proven_for(target))
    }

    /// Calls `open` for the addresses of `name`, the proven one first, until it reaches `target`.
    pub(super) async fn reach<T, F: Future<Output = io::Result<(T, Identity)>>>(
        &self,
        name: &str,
        target: Target,
        wait: Duration,
        open: impl Fn(SocketAddr) -> F,
    ) -> io::Result<(T, Identity)> {
        if let Ok(at) = name.parse() {
            let (opened, found) = open(at).await?;
            return match found.is(target) {
                Some(false) => Err(found.wrong_node(target, at)),
                _ => Ok((opened, found)),
            };
        }
        let entry = self.refresh(name);
        entry.send_modify(|it| _ = it.failing_since.get_or_insert_with(Instant::now));
        let known = entry.borrow().clone();
        let proven = known.proven_for(target);
        let lookup_due = match (proven, known.resolved.is_empty()) {
            (None, true) => Instant::now() + wait,
            _ => known.looking_since.map_or_else(Instant::now, |since| since + HEAD_START),
        };
        let mut tried = Vec::from_iter(proven);
        let mut attempts = Vec::from_iter(proven.map(|at| (at, Box::pin(open(at)))));
        let mut failures = Vec::new();
        loop {
            if !attempts.is_empty() {
                tokio::select! {
                    biased;
                    (at, outcome) = first_to_end(&mut attempts) => match outcome {
                        Ok((opened, found)) => {
                            if entry.send_if_modified(|it| it.accept(target, found, at)) {
                                return Ok((opened, found));
                            }
                            failures.push(found.wrong_node(target, at));
                        }
                        Err(error) => failures.push(error),
                    },
                    // The former address of a node often drops packets instead of refusing them.
                    () = sleep(HEAD_START) => {}
                }
            }
            let _ = timeout_at(lookup_due, lookup_ends(&entry)).await;
            let next = entry.borrow().resolved.iter().copied().find(|at| !tried.contains(at));
            tried.extend(next);
            attempts.extend(next.map(|at| (at, Box::pin(open(at)))));
            if attempts.is_empty() {
                return Err(entry.borrow().explain(name, failures));
            }
        }
    }

    /// What is known of `name`. Begins a lookup unless one is running or has just ended.
    fn refresh(&self, name: &str) -> watch::Sender<Name> {
        let mut known = self.known.lock();
        if known.len() >= NAMES_MAX && !known.contains_key(name) {
            let oldest = known.iter().min_by_key(|(_, it)| it.borrow().looked_at);
            let oldest = oldest.map(|(name, _)| name.clone()).unwrap_or_default();
            known.remove(&oldest);
        }
        let entry = known.entry(name.to_owned()).or_default().clone();
        drop(known);
        let is_due = entry.send_if_modified(|it| {
            if it.looking_since.is_some()
                || it.looked_at.is_some_and(|at| at.elapsed() < LOOKUP_PAUSE)
            {
                return false;
            }
            // Up to the last lookup: one attempt that was abandoned long ago says nothing.
            if it.failing_since.zip(it.looked_at).is_some_and(|(from, to)| to - from > FAILING_MAX)
            {
                *it = Name::default();
            }
            it.looking_since = Some(Instant::now());
            true
        });
        if is_due {
            let resolve = Arc::clone(&self.resolve);
            let name = name.to_owned();
            let shared = entry.clone();
            let look_up = move || end_lookup(&shared, resolve(&name));
            if let Err(error) = thread::Builder::new().name("dns".into()).spawn(look_up) {
                end_lookup(&entry, Err(error));
            }
        }
        entry
    }
}

fn end_lookup(entry: &watch::Sender<Name>, result: io::Result<Vec<SocketAddr>>) {
    entry.send_modify(|name| {
        name.was_slow = name.looking_since.take().is_some_and(|it| it.elapsed() >= SLOW_LOOKUP);
        name.looked_at = Some(Instant::now());
        name.error = result.as_ref().err().map(ToString::to_string);
        if let Ok(resolved) = result {
            name.resolved = resolved;
        }
    });
}

async fn lookup_ends(entry: &watch::Sender<Name>) {
    let _ = entry.subscribe().wait_for(|name| name.looking_since.is_none()).await;
}

/// Removes the attempt that ends first, and returns its address and outcome. Cancel safe.
async fn first_to_end<F: Future>(
    attempts: &mut Vec<(SocketAddr, Pin<Box<F>>)>,
) -> (SocketAddr, F::Output) {
    poll_fn(|context| {
        for index in 0..attempts.len() {
            if let Poll::Ready(outcome) = attempts[index].1.as_mut().poll(context) {
                return Poll::Ready((attempts.remove(index).0, outcome));
            }
        }
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests;
