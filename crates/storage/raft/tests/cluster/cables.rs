//! Connections that can be cut: a node that is cut off reaches nobody and is reached by nobody. The others are told so, or
//! hear nothing.

use std::collections::{HashMap, HashSet};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use thetis_raft::{Dialing, Network, Stream, Tcp};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

const PACKET_BYTES_MAX: usize = 1500;

/// The cables between all nodes.
#[derive(Clone, Default)]
pub(crate) struct Cables {
    cut: Arc<Mutex<HashSet<String>>>,
    silent: Arc<Mutex<HashSet<String>>>,
    /// Caller and callee.
    blocked: Arc<Mutex<HashSet<[String; 2]>>>,
    /// Nodes with a wrong MTU.
    narrow: Arc<Mutex<HashSet<String>>>,
    delay: Arc<Mutex<Duration>>,
    /// By callee.
    requests: Arc<Mutex<HashMap<String, u32>>>,
}

impl Cables {
    /// Cuts off the node at an address.
    pub(crate) fn cut(&self, address: impl ToString) {
        self.cut.lock().unwrap().insert(address.to_string());
    }

    /// The same without an error: what the node says and is told is lost. Connections that anybody waits on stay silent.
    pub(crate) fn silence(&self, address: impl ToString) {
        self.silent.lock().unwrap().insert(address.to_string());
    }

    /// Drops all that is sent on connections which one node opens to another, as a firewall does.
    pub(crate) fn block(&self, from: impl ToString, to: impl ToString) {
        self.blocked.lock().unwrap().insert([from.to_string(), to.to_string()]);
    }

    /// Every connection from or to a node hangs from its first large request on.
    pub(crate) fn lose_large_packets(&self, address: impl ToString) {
        self.narrow.lock().unwrap().insert(address.to_string());
    }

    /// Every response takes at least so long from now on.
    pub(crate) fn delay(&self, delay: Duration) {
        *self.delay.lock().unwrap() = delay;
    }

    /// The requests that a node has got since the last call.
    pub(crate) fn take_requests(&self, address: impl ToString) -> u32 {
        self.requests.lock().unwrap().remove(&address.to_string()).unwrap_or(0)
    }

    fn is_silent(&self, ends: &[String; 2]) -> bool {
        let silent = self.silent.lock().unwrap();
        ends.iter().any(|end| silent.contains(end)) || self.blocked.lock().unwrap().contains(ends)
    }

    /// Connects everybody again.
    pub(crate) fn repair(&self) {
        self.cut.lock().unwrap().clear();
        self.blocked.lock().unwrap().clear();
    }

    fn check(&self, ends: &[String; 2]) -> io::Result<()> {
        let cut = self.cut.lock().unwrap();
        match ends.iter().any(|end| cut.contains(end)) {
            true => Err(io::Error::new(io::ErrorKind::BrokenPipe, "the cable is cut")),
            false => Ok(()),
        }
    }
}

/// Where a node is plugged in.
pub(crate) struct Socket {
    pub(crate) at: String,
    pub(crate) cables: Cables,
}

impl Network for Socket {
    fn dial(&self, address: &str, to: Option<thetis_raft::MemberId>) -> Dialing {
        let (cables, ends) = (self.cables.clone(), [self.at.clone(), address.to_owned()]);
        Box::pin(async move {
            cables.check(&ends)?;
            if cables.is_silent(&ends) {
                return std::future::pending().await;
            }
            let stream = Tcp::default().dial(&ends[1], to).await?;
            Ok(Box::new(Cable { stream, cables, ends, response: None, hangs: false })
                as Box<dyn Stream>)
        })
    }
}

struct Cable {
    stream: Box<dyn Stream>,
    cables: Cables,
    ends: [String; 2],
    response: Option<Pin<Box<Sleep>>>,
    hangs: bool,
}

impl AsyncRead for Cable {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.cables.check(&self.ends)?;
        if let Some(response) = &mut self.response {
            ready!(response.as_mut().poll(context));
        }
        let unread = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if self.cables.is_silent(&self.ends) {
            buffer.set_filled(unread);
            return Poll::Pending;
        }
        read
    }
}

impl AsyncWrite for Cable {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.cables.check(&self.ends)?;
        let is_narrow = self.ends.iter().any(|it| self.cables.narrow.lock().unwrap().contains(it));
        self.hangs |= is_narrow && bytes.len() > PACKET_BYTES_MAX;
        if self.hangs || self.cables.is_silent(&self.ends) {
            return Poll::Ready(Ok(bytes.len()));
        }
        let delay = *self.cables.delay.lock().unwrap();
        self.response = (!delay.is_zero()).then(|| Box::pin(sleep(delay)));
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        *self.cables.requests.lock().unwrap().entry(self.ends[1].clone()).or_default() += 1;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
