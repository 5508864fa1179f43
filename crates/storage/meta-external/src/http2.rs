//! Connections to the endpoints of a store: TCP, TLS and HTTP/2. Knows nothing of gRPC's messages.

use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use http_body_util::combinators::BoxBody;
use hyper::body::{Body, Frame};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::pki_types::ServerName;
use thetis_net::peer::Names;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tokio_rustls::TlsConnector;

use crate::url::host;
use crate::{StoreUrl, Trouble};

/// How often a silent connection with a watch is tested. Servers close connections that ask much more often.
const PING_EVERY: Duration = Duration::from_secs(30);

pub(crate) type AnyError = Box<dyn Error + Send + Sync>;
pub(crate) type ResponseBody = BoxBody<Bytes, hyper::Error>;

/// How endpoints are reached.
#[async_trait]
pub(crate) trait Dialer: Send + Sync {
    /// Of the addresses in requests.
    fn scheme(&self) -> &'static str;

    /// Returns once the server has spoken: the kernel also accepts connections for a process that is frozen.
    async fn connect(&self, endpoint: &str) -> Result<Arc<dyn Connection>, AnyError>;
}

#[async_trait]
pub(crate) trait Connection: Send + Sync {
    fn is_closed(&self) -> bool;

    async fn send(&self, request: Request<RequestBody>) -> hyper::Result<Response<ResponseBody>>;
}

pub(crate) struct RequestBody {
    pub(crate) data: Option<Bytes>,
    /// The body ends only when the sender of this is dropped.
    pub(crate) until: Option<oneshot::Receiver<()>>,
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.data.is_none()
            && let Some(until) = &mut self.until
        {
            let _ = ready!(Pin::new(until).poll(context));
            self.until = None;
        }
        Poll::Ready(self.data.take().map(|data| Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.data.is_none() && self.until.is_none()
    }
}

/// The network, with TLS if the address asks for it.
pub(crate) fn dialer(url: &StoreUrl) -> Result<Arc<dyn Dialer>, Trouble> {
    tls(url).map_err(|error| Trouble::Setup(error.to_string()))?;
    Ok(Arc::new(Network(url.clone())))
}

/// Reads the files, which is done for each connection: certificates are renewed while a node runs.
fn tls(url: &StoreUrl) -> Result<Option<TlsConnector>, AnyError> {
    let Some(ca) = &url.ca else { return Ok(None) };
    let mut config = Arc::unwrap_or_clone(match (&url.certificate, &url.key) {
        (Some(certificate), Some(key)) => {
            thetis_net::tls::client_with_certificate(ca, certificate, key)?
        }
        _ => thetis_net::tls::client(ca)?,
    });
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Some(Arc::new(config).into()))
}

struct Network(StoreUrl);

#[async_trait]
impl Dialer for Network {
    fn scheme(&self) -> &'static str {
        if self.0.ca.is_some() { "https" } else { "http" }
    }

    async fn connect(&self, endpoint: &str) -> Result<Arc<dyn Connection>, AnyError> {
        trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}
        impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

        let socket = Names::default().connect(endpoint, LOOKUP_WAIT_MAX).await?;
        socket.set_nodelay(true)?;
        let tls = tls(&self.0)?;
        let socket: Box<dyn Socket> = match tls {
            None => Box::new(socket),
            Some(tls) => {
                let name = ServerName::try_from(host(endpoint).unwrap_or_default())?;
                Box::new(tls.connect(name, socket).await?)
            }
        };
        let ((from, to), (tell, first)) = (tokio::io::split(socket), oneshot::channel());
        let socket = tokio::io::join(FirstRead { from, tell: Some(tell) }, to);
        let mut builder = Builder::new(TokioExecutor::new());
        builder.timer(TokioTimer::new()).keep_alive_interval(PING_EVERY);
        let (sender, connection) = builder.handshake(TokioIo::new(socket)).await?;
        tokio::spawn(connection);
        first.await.unwrap_or_else(|_| Err(CLOSED.to_owned()))?;
        Ok(Arc::new(sender))
    }
}

/// How long a connection waits for the first lookup of a name. The lookup goes on for the next attempt.
const LOOKUP_WAIT_MAX: Duration = Duration::from_millis(1500);

const CLOSED: &str = "it closed the connection; check the port, and the options ca and certificate";

#[async_trait]
impl Connection for SendRequest<RequestBody> {
    fn is_closed(&self) -> bool {
        SendRequest::is_closed(self)
    }

    async fn send(&self, request: Request<RequestBody>) -> hyper::Result<Response<ResponseBody>> {
        Ok(self.clone().send_request(request).await?.map(|body| body.boxed()))
    }
}

/// Tells what became of the first read. With TLS 1.3, that is where a server refuses the client's certificate.
struct FirstRead<R> {
    from: R,
    tell: Option<oneshot::Sender<Result<(), String>>>,
}

impl<R: AsyncRead + Unpin> AsyncRead for FirstRead<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let read = ready!(Pin::new(&mut self.from).poll_read(context, into));
        if let Some(tell) = self.tell.take() {
            let _ = tell.send(match &read {
                Ok(()) if into.filled().len() > before => Ok(()),
                Ok(()) => Err(CLOSED.to_owned()),
                Err(error) => Err(format!("{CLOSED} ({error})")),
            });
        }
        Poll::Ready(read)
    }
}
