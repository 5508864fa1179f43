//! The way to the leader of one shard. All our keys are in the same: versions of different shards cannot be compared.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message;
use tokio::time::Instant;

use super::wire;
use crate::error::code;
use crate::grpc::{Call, Channel, RECONNECT_PAUSE, ResponseStream};
use crate::http2::Dialer;
use crate::url::read_token;
use crate::{RENEWAL_MAX, StoreUrl, Trouble};

/// How Oxia marks the address of a server that wants TLS.
const TLS_SCHEME: &str = "tls://";

/// The endpoints of the address, which know the leaders.
pub(super) struct Seeds {
    url: StoreUrl,
    dialer: Arc<dyn Dialer>,
    channel: Channel,
    /// The one that was read last.
    token: Mutex<Option<String>>,
}

pub(super) struct Router {
    seeds: Arc<Seeds>,
    /// The shard must have all of these.
    hashes: RangeInclusive<u32>,
    route: Mutex<Option<Arc<Route>>>,
    /// That of the route which was found last.
    leader: Mutex<Option<Arc<Channel>>>,
    /// Since when no leader could be reached.
    leaderless_since: Mutex<Option<Instant>>,
}

/// What holds until a call fails.
struct Route {
    shard: i64,
    hashes: RangeInclusive<u32>,
    leader: Arc<Channel>,
}

impl Seeds {
    pub(super) fn new(url: &StoreUrl, dialer: Arc<dyn Dialer>) -> Arc<Seeds> {
        let channel = Channel::new(url.endpoints.clone(), Arc::clone(&dialer), url.timeout);
        Arc::new(Seeds { url: url.clone(), dialer, channel, token: Mutex::default() })
    }

    /// A token is renewed before it expires, so its file is read for each call. While that fails, the last token is used.
    fn headers(&self) -> Result<Vec<(&'static str, String)>, Trouble> {
        let Some(file) = &self.url.secret else { return Ok(Vec::new()) };
        let mut known = self.token.lock();
        let token =
            read_token(file, known.is_none()).or_else(|trouble| known.clone().ok_or(trouble))?;
        Ok(vec![("authorization", format!("Bearer {}", known.insert(token)))])
    }

    /// Has the next question go to another seed. One that is cut off from its cluster goes on naming the former leader.
    fn distrust(&self) {
        if self.channel.endpoint_count() > 1 {
            self.channel.leave();
        }
    }

    /// `host:port` of a server as Oxia lists it.
    fn endpoint(&self, listed: &str) -> Result<String, Trouble> {
        match listed.strip_prefix(TLS_SCHEME) {
            Some(_) if self.url.ca.is_none() => Err(Trouble::Setup(format!(
                "it lists the server {listed}, which needs TLS; add the option ca=FILE"
            ))),
            endpoint => Ok(endpoint.unwrap_or(listed).to_owned()),
        }
    }
}

impl Router {
    pub(super) fn new(seeds: Arc<Seeds>, hashes: RangeInclusive<u32>) -> Router {
        let (route, leader, leaderless_since) = Default::default();
        Router { seeds, hashes, route, leader, leaderless_since }
    }

    /// The number of the shard, if the last call succeeded.
    pub(super) fn shard(&self) -> Option<i64> {
        self.route.lock().as_ref().map(|route| route.shard)
    }

    /// All hashes that the shard has now.
    pub(super) async fn shard_hashes(&self) -> Result<RangeInclusive<u32>, Trouble> {
        Ok(self.reach(self.seeds.url.timeout).await?.hashes)
    }

    /// Sends what `request` makes of the number of the shard.
    pub(super) async fn send<M: Message>(
        &self,
        path: &str,
        request: impl FnOnce(i64) -> M,
    ) -> Result<ResponseStream, Trouble> {
        let timeout = if path == wire::KEEP_ALIVE {
            self.seeds.url.timeout.min(RENEWAL_MAX)
        } else {
            self.seeds.url.timeout
        };
        let known = self.route.lock().clone().filter(|route| route.leader.is_connected());
        let route = match known {
            Some(route) => route,
            None => Arc::new(self.reach(timeout).await?),
        };
        let call = Call { path, headers: self.seeds.headers()?, timeout, is_stream: false };
        let answers = route.leader.send(call, &request(route.shard).encode_to_vec()).await;
        let is_sound = answers.as_ref().err().is_none_or(is_session_gone);
        *self.route.lock() = is_sound.then_some(route);
        if !is_sound {
            self.seeds.distrust();
        }
        answers.map_err(|trouble| match trouble {
            // The shard was split, and the next call goes to its successor.
            Trouble::Status { code: code::NOT_FOUND, message }
                if !message.contains(wire::NO_SESSION) =>
            {
                Trouble::Unreachable(message)
            }
            trouble => trouble,
        })
    }

    /// A route with a connection. Waits out an election, but fails at once in an outage that has lasted for `timeout`.
    async fn reach(&self, timeout: Duration) -> Result<Route, Trouble> {
        loop {
            let trouble = match self.find_at_any(timeout).await? {
                Some(route) => match route.leader.connect(timeout).await {
                    Ok(()) => {
                        *self.leaderless_since.lock() = None;
                        return Ok(route);
                    }
                    Err(trouble) => trouble,
                },
                None => Trouble::Unreachable("its shard has no leader".to_owned()),
            };
            self.seeds.distrust();
            let since = *self.leaderless_since.lock().get_or_insert_with(Instant::now);
            if since.elapsed() >= timeout {
                return Err(trouble);
            }
            tokio::time::sleep(RECONNECT_PAUSE).await;
        }
    }

    /// Asks one seed after the other while they refuse, as a server does that was taken out of its cluster.
    async fn find_at_any(&self, timeout: Duration) -> Result<Option<Route>, Trouble> {
        for _ in 1..self.seeds.channel.endpoint_count() {
            let leave = self.seeds.channel.exit(timeout).await?;
            match self.find(timeout).await {
                Err(Trouble::Status { .. } | Trouble::Setup(_)) => leave(),
                found => return found,
            }
        }
        self.find(timeout).await
    }

    /// `None` while the shard has no leader.
    async fn find(&self, timeout: Duration) -> Result<Option<Route>, Trouble> {
        let headers = self.seeds.headers()?;
        let call = Call { path: wire::ASSIGNMENTS, headers, timeout, is_stream: false };
        let request = wire::AssignmentsRequest { namespace: self.seeds.url.namespace.clone() };
        let mut answers = match self.seeds.channel.send(call, &request.encode_to_vec()).await {
            Err(Trouble::Status { code: code::UNIMPLEMENTED, message }) => {
                return Err(Trouble::Setup(format!("it is no Oxia of 0.15 or later ({message})")));
            }
            answers => answers?,
        };
        let all: wire::Assignments = answers.next().await?.ok_or_else(Trouble::incomplete)?;
        let ours = all
            .namespaces
            .into_iter()
            .find(|it| it.name == request.namespace)
            .and_then(|it| it.shards);
        let ours = ours
            .ok_or_else(|| Trouble::Setup(format!("it has no namespace {}", request.namespace)))?;
        let hashes = |it: &wire::Shard| it.hashes.as_ref().map(|it| it.min..=it.max);
        let has_first =
            |it: &&wire::Shard| hashes(it).is_some_and(|it| it.contains(self.hashes.start()));
        let Some(shard) = ours.shards.iter().filter(has_first).find(|it| !it.leader.is_empty())
        else {
            return Ok(None);
        };
        let hashes = hashes(shard).filter(|it| it.contains(self.hashes.end()));
        let hashes =
            hashes.ok_or_else(|| Trouble::Unreachable("its shard was split".to_owned()))?;
        let leader = self.channel_to(self.seeds.endpoint(&shard.leader)?);
        Ok(Some(Route { shard: shard.shard, hashes, leader }))
    }

    /// All calls share one connection. A watch that had its own would not notice that a leader has fallen silent.
    fn channel_to(&self, address: String) -> Arc<Channel> {
        let mut leader = self.leader.lock();
        if let Some(former) = leader.take_if(|it| !it.leads_to(&address)) {
            former.leave();
        }
        // A leader that is gone is not waited for: the next call asks for its successor.
        let new = || Channel::new(vec![address], Arc::clone(&self.seeds.dialer), Duration::ZERO);
        Arc::clone(leader.get_or_insert_with(|| Arc::new(new())))
    }
}

/// The status code alone would also fit a shard that is gone.
pub(super) fn is_session_gone(trouble: &Trouble) -> bool {
    matches!(trouble, Trouble::Status { message, .. } if message.contains(wire::NO_SESSION))
}
