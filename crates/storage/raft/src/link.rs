//! Connections that a node opens: one request at a time, answered in order. Owns reaching a node and agreeing to talk;
//! where nodes really are reached is behind [`Network`].

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use thetis_meta::AdaptiveTimeout;
use thetis_net::peer::{Peers, Service, Target};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::time::timeout;

use crate::addresses::Addresses;
use crate::frame::{self, Hello, Verdict, Welcome};
use crate::message::Request;
use crate::types::{ClusterId, MemberId, decode, encode};

/// The least time that a node gets to accept a connection and to greet, or to respond to a heartbeat.
pub(crate) const RESPONSE_WAIT_MIN: Duration = Duration::from_secs(2);

/// Idle connections kept for calls, for each address.
const IDLE_LINKS_MAX: usize = 16;

/// Bytes both ways.
pub trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Stream for T {}

/// A connection that is being made.
pub type Dialing = Pin<Box<dyn Future<Output = io::Result<Box<dyn Stream>>> + Send>>;

/// How nodes reach each other. A test cuts and delays here what they say.
pub trait Network: Send + Sync {
    /// Connects to the member `to`, or to any node, at `address`, `host:port`.
    fn dial(&self, address: &str, to: Option<MemberId>) -> Dialing;
}

/// The real network: the port between nodes.
#[derive(Clone, Debug, Default)]
pub struct Tcp(pub Peers);

impl Network for Tcp {
    fn dial(&self, address: &str, to: Option<MemberId>) -> Dialing {
        let address = address.to_owned();
        let peers = self.0.clone();
        Box::pin(async move {
            let target = to.map_or(Target::Any, |member| Target::Member(member.0));
            let stream = peers.connect_at(target, &address, Service::Metadata).await?;
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }
}

/// A connection to a member.
pub(crate) struct Link {
    stream: Box<dyn Stream>,
    /// What the member said of itself.
    pub(crate) peer: Welcome,
}

impl Link {
    /// Connects, and makes sure that the right member is there.
    pub(crate) async fn open(
        network: &dyn Network,
        address: &str,
        hello: Hello,
        at_most: Duration,
    ) -> io::Result<Link> {
        let greeting = async {
            let mut stream = network.dial(address, hello.to).await?;
            hello.write(&mut stream).await?;
            let peer = Welcome::read(&mut stream).await?;
            Ok::<_, io::Error>(Link { stream, peer })
        };
        let link = timeout(at_most, greeting).await??;
        match link.peer.verdict {
            Verdict::Agreed => Ok(link),
            refused => Err(io::Error::new(io::ErrorKind::ConnectionRefused, refused)),
        }
    }

    /// Whether the other side has neither ended the connection nor said something that nobody asked for.
    fn is_open(&mut self) -> bool {
        self.stream.read(&mut [0]).now_or_never().is_none()
    }

    /// Asks for something. A link that failed, or whose future was dropped, is of no use any more.
    pub(crate) async fn ask<T: DeserializeOwned>(&mut self, request: &Request) -> io::Result<T> {
        frame::write(&mut self.stream, &encode(request)).await?;
        let answer = frame::read(&mut self.stream).await?;
        decode(&answer.ok_or(io::ErrorKind::UnexpectedEof)?)
    }
}

/// Connections for calls, kept for the next one.
pub(crate) struct Links {
    network: Arc<dyn Network>,
    cluster: ClusterId,
    pub(crate) addresses: Addresses,
    /// See [`crate::run::Run::timeout`].
    pub(crate) timeout: Arc<AdaptiveTimeout>,
    idle: Mutex<HashMap<String, Vec<Link>>>,
    /// Why a member could not be reached last, by address.
    unreached: Mutex<HashMap<String, String>>,
}

impl Links {
    pub(crate) fn new(network: Arc<dyn Network>, cluster: ClusterId, silence: Duration) -> Links {
        Links {
            network,
            cluster,
            addresses: Addresses::default(),
            timeout: Arc::new(AdaptiveTimeout::new(silence)),
            idle: Mutex::default(),
            unreached: Mutex::default(),
        }
    }

    /// How long a member may take to greet, or to respond to a heartbeat.
    pub(crate) fn response_max(&self) -> Duration {
        self.timeout.get().max(RESPONSE_WAIT_MIN)
    }

    /// Connects to a member, or to any that is there. The log says once why that fails.
    pub(crate) async fn open(&self, address: &str, to: Option<MemberId>) -> io::Result<Link> {
        let hello = Hello { cluster: Some(self.cluster), to };
        // Beforehand, since the caller may give up first.
        to.inspect(|member| self.addresses.set_missed(*member, true));
        let opened = Link::open(&*self.network, address, hello, self.response_max()).await;
        to.inspect(|member| self.addresses.set_missed(*member, opened.is_err()));
        let mut unreached = self.unreached.lock();
        match &opened {
            Err(error) => {
                let why = error.to_string();
                if unreached.get(address) != Some(&why) {
                    tracing::warn!(address, why, "a member of the cluster cannot be reached");
                    unreached.insert(address.to_owned(), why);
                }
            }
            // A stale name has led to another member, so the one of this address is still missing.
            Ok(link) if self.addresses.of(link.peer.member).is_some_and(|it| it != address) => {}
            Ok(_) => drop(unreached.remove(address)),
        }
        opened
    }

    /// Which member of this cluster is at an address.
    pub(crate) async fn who_is_at(&self, address: &str) -> Option<MemberId> {
        let hello = Hello { cluster: Some(self.cluster), to: None };
        let opened = Link::open(&*self.network, address, hello, self.response_max()).await;
        opened.ok().map(|link| link.peer.member)
    }

    /// Sends one request to a member, wherever it is.
    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        member: MemberId,
        request: &Request,
        at_most: Duration,
    ) -> io::Result<T> {
        let address = self.addresses.of(member).ok_or(io::ErrorKind::AddrNotAvailable)?;
        let asked = async {
            let mut link = self.take(&address, Some(member)).await?;
            let response = link.ask(request).await?;
            self.put_back(&address, link);
            Ok::<T, io::Error>(response)
        };
        timeout(at_most, asked).await?
    }

    /// Which members cannot be reached, and why.
    pub(crate) fn unreached(&self) -> String {
        let unreached = self.unreached.lock();
        let each = unreached.iter().map(|(address, why)| format!("; {address}: {why}"));
        each.collect()
    }

    /// An idle connection or a new one, as [`Links::open`].
    pub(crate) async fn take(&self, address: &str, to: Option<MemberId>) -> io::Result<Link> {
        loop {
            let idle = self.idle.lock().get_mut(address).and_then(Vec::pop);
            let Some(mut link) = idle else {
                return self.open(address, to).await;
            };
            if link.is_open() && to.is_none_or(|member| member == link.peer.member) {
                return Ok(link);
            }
        }
    }

    /// Keeps a connection on which everything was answered.
    pub(crate) fn put_back(&self, address: &str, link: Link) {
        let mut idle = self.idle.lock();
        if !idle.contains_key(address) {
            // It may replace an address that is never called again.
            idle.values_mut().for_each(|links| links.retain_mut(Link::is_open));
            idle.retain(|_, links| !links.is_empty());
        }
        let links = idle.entry(address.to_owned()).or_default();
        if links.len() < IDLE_LINKS_MAX {
            links.push(link);
        }
    }
}
