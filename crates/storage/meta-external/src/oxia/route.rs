//! The way to the leader of one shard. All our keys are in the same: versions of different shards cannot be compared.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message;

use super::wire;
use crate::error::code;
use crate::grpc::{Call, Channel, ResponseStream};
use crate::http2::Dialer;
use crate::url::read_token;
use crate::{RENEWAL_MAX, StoreUrl, Trouble};

/// The endpoints of the address, which know the leaders.
pub(super) struct Seeds {
    url: StoreUrl,
    dialer: Arc<dyn Dialer>,
    channel: Channel,
}

pub(super) struct Router {
    seeds: Arc<Seeds>,
    /// The shard must have all of these.
    hashes: RangeInclusive<u32>,
    route: Mutex<Option<Arc<Route>>>,
    /// That of the route which was found last.
    leader: Mutex<Option<Arc<Channel>>>,
}

/// What holds until a call fails.
struct Route {
    shard: i64,
    hashes: RangeInclusive<u32>,
    leader: Arc<Channel>,
    headers: Vec<(&'static str, String)>,
}

impl Seeds {
    pub(super) fn new(url: &StoreUrl, dialer: Arc<dyn Dialer>) -> Arc<Seeds> {
        let channel = Channel::new(url.endpoints.clone(), Arc::clone(&dialer), url.timeout);
        Arc::new(Seeds { url: url.clone(), dialer, channel })
    }
}

impl Router {
    pub(super) fn new(seeds: Arc<Seeds>, hashes: RangeInclusive<u32>) -> Router {
        Router { seeds, hashes, route: Mutex::default(), leader: Mutex::default() }
    }

    /// All hashes that the shard has now.
    pub(super) async fn shard_hashes(&self) -> Result<RangeInclusive<u32>, Trouble> {
        Ok(self.find(self.seeds.url.timeout).await?.hashes)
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
            None => Arc::new(self.find(timeout).await?),
        };
        let call = Call { path, headers: route.headers.clone(), timeout, is_stream: false };
        let answers = route.leader.send(call, &request(route.shard).encode_to_vec()).await;
        *self.route.lock() = answers.as_ref().err().is_none_or(is_session_gone).then_some(route);
        answers
    }

    /// Also reads the token again, which may have been renewed.
    async fn find(&self, timeout: Duration) -> Result<Route, Trouble> {
        let token = self.seeds.url.secret.as_deref().map(read_token).transpose()?;
        let headers =
            Vec::from_iter(token.map(|token| ("authorization", format!("Bearer {token}"))));
        let call =
            Call { path: wire::ASSIGNMENTS, headers: headers.clone(), timeout, is_stream: false };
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
        let has_keys =
            |it: &wire::Hashes| it.min <= *self.hashes.start() && *self.hashes.end() <= it.max;
        let shard = ours
            .shards
            .into_iter()
            .find(|it| it.hashes.as_ref().is_some_and(has_keys) && !it.leader.is_empty());
        let shard =
            shard.ok_or_else(|| Trouble::Unreachable("its shard has no leader".to_owned()))?;
        let leader = self.channel_to(shard.leader);
        let wire::Hashes { min, max } = shard.hashes.unwrap_or_default();
        Ok(Route { shard: shard.shard, hashes: min..=max, leader, headers })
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
