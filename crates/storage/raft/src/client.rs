//! A node that is no member of the cluster's metadata: every call goes to the leader. Owns hearing of changes, for
//! watches.
//!
//! One connection follows all changes of the leader while somebody watches. When it breaks, every watch is woken,
//! since a change may have been missed.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use thetis_meta::{MetaError, Wake, Watches};
use thetis_types::boxed;
use thetis_types::sync::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::engine::Engine;
use crate::founding::find;
use crate::link::{Links, Network};
use crate::member::Options;
use crate::message::{News, Request};
use crate::router::Router;
use crate::session::QUIET;
use crate::types::unavailable;

/// Pause before changes are followed again.
const FOLLOW_AGAIN: Duration = Duration::from_millis(100);

/// How long a new watch may wait until changes are followed.
const FOLLOWING_MAX: Duration = Duration::from_secs(10);

/// The metadata of a cluster, from outside.
pub struct Client {
    pub(crate) engine: Engine,
    pub(crate) router: Arc<Router>,
    pub(crate) news: Arc<Following>,
    /// Whether changes are followed already; they are from the first watch on.
    is_following: Mutex<bool>,
}

/// What is heard of changes.
pub(crate) struct Following {
    pub(crate) watches: Watches,
    /// The last entry whose changes were heard; `None` while nothing is.
    pub(crate) heard: watch::Sender<Option<u64>>,
}

impl Client {
    /// Finds the cluster that one of `members`, addresses, belongs to.
    ///
    /// # Errors
    /// [`thetis_meta::Refusal::Unavailable`] when none can be reached.
    pub fn connect(network: Arc<dyn Network>, members: Vec<String>) -> Result<Client, MetaError> {
        let engine = Engine::start().map_err(unavailable)?;
        let cluster = engine.wait(find(Arc::clone(&network), members.clone(), Duration::ZERO))?;
        let links = Arc::new(Links::new(network, cluster, Options::SILENCE));
        let router = Arc::new(Router::new(links, None, members));
        let news = Following { watches: Watches::default(), heard: watch::Sender::new(None) };
        Ok(Client { engine, router, news: Arc::new(news), is_following: Mutex::new(false) })
    }

    /// Where the leader was when it answered last.
    #[must_use]
    pub fn leader(&self) -> Option<String> {
        self.router.answered()
    }

    /// Returns when changes are heard of.
    pub(crate) fn follow(&self) -> Result<(), MetaError> {
        {
            let mut is_following = self.is_following.lock();
            if !*is_following {
                let (router, news) = (Arc::clone(&self.router), Arc::clone(&self.news));
                self.engine.handle().spawn(boxed(async move { news.follow(&router).await }));
                *is_following = true;
            }
        }
        let mut heard = self.news.heard.subscribe();
        self.engine.wait(async move {
            let following = timeout(FOLLOWING_MAX, heard.wait_for(Option::is_some)).await;
            following.map(drop).map_err(|_| {
                unavailable(io::Error::other("no leader was found that reports changes"))
            })
        })
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.news.watches.wake_all(Wake::Closed);
    }
}

impl Following {
    async fn follow(&self, router: &Router) {
        loop {
            if let Some(address) = router.leader_address()
                && let Err(error) = self.hear(&router.links, &address).await
            {
                tracing::debug!(%address, %error, "changes of metadata are not being received");
            }
            self.heard.send_replace(None);
            sleep(FOLLOW_AGAIN).await;
        }
    }

    /// Follows the changes of one leader until it falls silent.
    async fn hear(&self, links: &Links, address: &str) -> io::Result<()> {
        let mut link = links.open(address, None).await?;
        link.say(&Request::Follow).await?;
        loop {
            let heard = match timeout(QUIET * 3, link.hear::<News>()).await?? {
                News::Quiet => continue,
                News::Changed(heard, keys) => {
                    self.watches.changed(keys.iter());
                    heard
                }
                News::Anything(heard) => {
                    self.watches.wake_all(Wake::Changed);
                    heard
                }
            };
            self.heard.send_replace(Some(heard));
        }
    }
}
