//! Keeps temporary credentials in use while their renewal fails or hangs. The providers of `object_store` renew minutes
//! early, fail every request if they cannot, and do not tell when credentials expire. So the store decides that.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use object_store::CredentialProvider;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::wire::Failure;

/// How long after the start of a renewal requests wait for it, if there are older credentials.
const REQUEST_WAIT: Duration = Duration::from_millis(500);
/// How long a renewal may take.
const RENEWAL_WAIT: Duration = Duration::from_secs(10);
/// The least time from the start of a renewal that failed to the next, if there are older credentials.
const BACKOFF: Duration = Duration::from_secs(1);

type Provider<T> = Arc<dyn CredentialProvider<Credential = T>>;

/// A provider with the last credentials that it gave.
pub(super) struct Renewing<T> {
    provider: Provider<T>,
    state: watch::Sender<State<T>>,
}

struct State<T> {
    last: Option<Arc<T>>,
    /// When the provider was last asked, and whether it has yet to respond.
    asked_at: Instant,
    is_asking: bool,
    /// Of its latest response.
    failure: Option<Failure>,
}

/// What the client needs of [`Renewing`], for any cloud.
#[async_trait]
pub(super) trait Renewal: Send + Sync {
    /// Whether requests get credentials that are due for renewal.
    fn is_overdue(&self) -> bool;

    /// The outcome of the renewal that is under way, or else of the last one.
    async fn outcome(&self) -> Result<(), Failure>;
}

impl<T: Send + Sync + 'static> Renewing<T> {
    pub(super) fn new(provider: &Provider<T>) -> Arc<Renewing<T>> {
        let state = State { last: None, asked_at: Instant::now(), is_asking: false, failure: None };
        Arc::new(Renewing { provider: Arc::clone(provider), state: watch::Sender::new(state) })
    }

    /// Asks the provider in a task that outlasts the request. It usually responds from its cache.
    fn ask(&self) {
        let begins = self.state.send_if_modified(|state| {
            let rests = state.last.is_some()
                && state.failure.is_some()
                && state.asked_at.elapsed() < BACKOFF;
            let begins = !state.is_asking && !rests;
            if begins {
                state.asked_at = Instant::now();
                state.is_asking = true;
            }
            begins
        });
        if begins {
            tokio::spawn(renew(Arc::clone(&self.provider), self.state.clone()));
        }
    }
}

async fn renew<T: Send + Sync + 'static>(provider: Provider<T>, state: watch::Sender<State<T>>) {
    // In a task again, so that a panic of the provider ends the renewal too.
    let asked = tokio::spawn(async move { timeout(RENEWAL_WAIT, provider.get_credential()).await });
    let result = match asked.await {
        Ok(Ok(result)) => result.map_err(|error| Failure::of(&error)),
        Ok(Err(_)) => Err(Failure::Late { seconds: RENEWAL_WAIT.as_secs() }),
        Err(error) => Err(Failure::Lost { detail: error.to_string() }),
    };
    state.send_modify(|state| {
        if let (Err(error), Some(_), None) = (&result, &state.last, &state.failure) {
            tracing::warn!(%error, "credentials were not renewed; the last ones are used until they expire");
        }
        state.is_asking = false;
        state.failure = result.as_ref().err().cloned();
        state.last = result.ok().or(state.last.take());
    });
}

#[async_trait]
impl<T: Send + Sync + 'static> Renewal for Renewing<T> {
    fn is_overdue(&self) -> bool {
        let state = self.state.borrow();
        state.failure.is_some() || (state.is_asking && state.asked_at.elapsed() >= REQUEST_WAIT)
    }

    async fn outcome(&self) -> Result<(), Failure> {
        let mut state = self.state.subscribe();
        if state.borrow_and_update().is_asking {
            let _never_closed = state.changed().await;
        }
        self.state.borrow().failure.clone().map_or(Ok(()), Err)
    }
}

#[async_trait]
impl<T: Send + Sync + 'static> CredentialProvider for Renewing<T> {
    type Credential = T;

    async fn get_credential(&self) -> object_store::Result<Arc<T>> {
        self.ask();
        if self.state.borrow().last.is_none() {
            let failed = |failure| object_store::Error::Generic {
                store: "bucket",
                source: Box::new(failure),
            };
            self.outcome().await.map_err(failed)?;
        } else if !self.is_overdue() {
            let until = self.state.borrow().asked_at + REQUEST_WAIT;
            let _either_way = timeout_at(until, self.outcome()).await;
        }
        Ok(self.state.borrow().last.clone().expect("the provider has given some"))
    }
}

impl<T> Debug for Renewing<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.provider.fmt(f)
    }
}
