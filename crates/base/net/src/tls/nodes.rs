//! TLS between the nodes of a cluster: each end proves that an authority of the cluster has signed its certificate.
//! Owns whom a node believes, and what is said when it does not.
//!
//! Names are not compared: a certificate of the authority makes a node, wherever it is. So the authority must sign
//! nothing else.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::pki_types::ServerName;
use rustls::server::WebPkiClientVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, ClientConnection, Error, RootCertStore,
    ServerConfig, ServerConnection,
};

use super::fault::{span, words};
use super::trust::{NameCheck, Trust};
use super::{Tls, TlsError, files, provider};

/// Authorities of a cluster: one, and another one while certificates are replaced. A file with more is one of those
/// that systems keep for the public web, and would let anybody in.
const AUTHORITIES_MAX: usize = 16;

/// What the accepting node says when both have agreed. Before that, the other one cannot know whether its certificate
/// was accepted.
pub(crate) const READY: [u8; 1] = [0];

/// What a node shows other nodes, and whom it believes. Clones share it.
#[derive(Clone)]
pub struct NodeTls {
    client: Arc<RwLock<Arc<ClientConfig>>>,
    server: Tls,
}

/// Why two nodes did not agree on TLS.
#[derive(Debug, thiserror::Error)]
pub enum NodeFault {
    /// The other side does not begin with TLS, or ends the connection where it was to begin.
    #[error(
        "the other node does not seem to use TLS between nodes, and this one does: set \
         cluster.tls_certificate_file, cluster.tls_key_file and cluster.tls_ca_file on all nodes, or on none; in a \
         running cluster, also set cluster.tls_optional until all have them"
    )]
    Plain,
    /// The other way round.
    #[error(
        "the other node uses TLS between nodes, and this one does not: set \
         cluster.tls_certificate_file, cluster.tls_key_file and cluster.tls_ca_file on all nodes, or on none; in a \
         running cluster, also set cluster.tls_optional until all have them"
    )]
    Encrypted,
    /// This side refuses.
    #[error("the other node's certificate {0}")]
    Refuses(Flaw),
    /// The other side refuses.
    #[error(
        "the other node refuses this node's certificate ({0:?}): its cluster.tls_ca_file must hold \
         the authority that signed it"
    )]
    Refused(AlertDescription),
    /// Anything else.
    #[error("no TLS was agreed on with the other node: {0}")]
    Other(Error),
}

/// What is wrong with a certificate between nodes.
#[derive(Debug)]
pub struct Flaw(Error);

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use CertificateError as Why;
        let why = match &self.0 {
            Error::InvalidCertificate(why) => why,
            Error::NoCertificatesPresented => return f.write_str("is missing"),
            other => return write!(f, "cannot be used: {other}"),
        };
        match why {
            // The latter where the authority has the same name as the right one.
            Why::UnknownIssuer | Why::BadSignature => {
                f.write_str("is signed by no authority in cluster.tls_ca_file")
            }
            Why::ExpiredContext { time, not_after } => {
                let ago = time.as_secs().saturating_sub(not_after.as_secs());
                write!(f, "expired {} ago", span(Duration::from_secs(ago)))
            }
            Why::NotValidYetContext { time, not_before } => {
                let until = not_before.as_secs().saturating_sub(time.as_secs());
                let until = span(Duration::from_secs(until));
                write!(f, "is not valid before {until} from now; compare the clocks")
            }
            Why::InvalidPurpose | Why::InvalidPurposeContext { .. } => f.write_str(
                "must be for clients and for servers: give it both as extendedKeyUsage, or none",
            ),
            _ => write!(f, "cannot be used: {}", words(&self.0)),
        }
    }
}

impl NodeFault {
    /// The reason behind what rustls told through a socket; errors of the socket itself stay what they are.
    pub(crate) fn explain(error: io::Error) -> io::Error {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        let kind = error.kind();
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>());
        let fault = match cause {
            Some(Error::InvalidMessage(_)) => NodeFault::Plain,
            Some(Error::AlertReceived(alert)) => NodeFault::Refused(*alert),
            Some(cause @ (Error::InvalidCertificate(_) | Error::NoCertificatesPresented)) => {
                NodeFault::Refuses(Flaw(cause.clone()))
            }
            Some(cause) => NodeFault::Other(cause.clone()),
            None if matches!(kind, UnexpectedEof | ConnectionReset | BrokenPipe) => {
                NodeFault::Plain
            }
            None => return error,
        };
        io::Error::new(kind, fault)
    }
}

impl NodeTls {
    /// Reads the node's certificate with those that signed it, its key, and the authorities of the cluster. Blocks.
    ///
    /// # Errors
    /// A file cannot be read, or other nodes with the same authorities would refuse this one; the message names the
    /// file.
    pub fn from_files(
        certificate: &Path,
        key: &Path,
        authorities: &Path,
    ) -> Result<NodeTls, TlsError> {
        let useless = |error| TlsError::Useless { path: authorities.to_owned(), error };
        let trusted = files::authorities(authorities)?;
        if trusted.len() > AUTHORITIES_MAX {
            return Err(TlsError::Public { path: authorities.to_owned() });
        }
        let roots = super::root_store(&trusted).map_err(useless)?;
        let identity = files::identity(certificate, key)?;
        let expiry_seconds = files::expiry_seconds(&identity.cert, &trusted);
        let tls = NodeTls::new(roots, identity).map_err(useless)?;
        tls.server.served.write().expiry_seconds = expiry_seconds;
        tls.talk_to_itself().map_err(|error| TlsError::NotOfCluster {
            path: certificate.to_owned(),
            flaw: Flaw(error),
        })?;
        Ok(tls)
    }

    fn new(roots: RootCertStore, identity: CertifiedKey) -> Result<NodeTls, Error> {
        let chain = identity.cert.clone();
        let identity = Arc::new(SingleCertAndKey::from(identity));
        let roots = Arc::new(roots);
        let general =
            |error: rustls::client::VerifierBuilderError| Error::General(error.to_string());
        let usual = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider());
        let name_check = NameCheck::AnyName(roots.clone());
        let servers =
            Trust { usual: usual.build().map_err(general)?, trusted: Vec::new(), name_check };
        let clients = WebPkiClientVerifier::builder_with_provider(roots, provider()).build();
        let mut client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(servers))
            .with_client_cert_resolver(identity.clone());
        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(clients.map_err(general)?)
            .with_cert_resolver(identity);
        // Every connection shows its certificates: one that was replaced or has expired is noticed.
        client.resumption = Resumption::disabled();
        client.enable_sni = false;
        server.send_tls13_tickets = 0;
        let server = Tls { is_for_nodes: true, ..Tls::new(server, chain) };
        Ok(NodeTls { client: Arc::new(RwLock::new(Arc::new(client))), server })
    }

    /// Says whether the node also talks to nodes without TLS.
    #[must_use]
    pub fn optional(mut self, is_optional: bool) -> NodeTls {
        self.server.is_optional = is_optional;
        self
    }

    /// Whether the node also talks to nodes without TLS.
    #[must_use]
    pub fn is_optional(&self) -> bool {
        self.server.is_optional
    }

    /// From the next connection on, this, its clones and its listeners are as `renewed`.
    pub fn replace(&self, renewed: &NodeTls) {
        let client = renewed.client();
        *self.client.write() = client;
        self.server.replace(&renewed.server);
    }

    /// What a listener for nodes needs.
    #[must_use]
    pub fn listener(&self) -> Tls {
        self.server.clone()
    }

    /// What the next connection to another node needs.
    pub(crate) fn client(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.client.read())
    }

    /// Rustls wants a name, which is compared to none.
    pub(crate) fn name() -> ServerName<'static> {
        ServerName::try_from("node").expect("it is a name")
    }

    /// Finds out at the start what other nodes would say of the certificate.
    fn talk_to_itself(&self) -> Result<(), Error> {
        let general = |error: io::Error| Error::General(error.to_string());
        let mut client = ClientConnection::new(self.client(), NodeTls::name())?;
        let mut server = ServerConnection::new(self.server.served.read().config.clone())?;
        let mut bytes = Vec::new();
        while client.is_handshaking() || server.is_handshaking() {
            bytes.clear();
            client.write_tls(&mut bytes).map_err(general)?;
            server.read_tls(&mut bytes.as_slice()).map_err(general)?;
            server.process_new_packets()?;
            bytes.clear();
            server.write_tls(&mut bytes).map_err(general)?;
            client.read_tls(&mut bytes.as_slice()).map_err(general)?;
            client.process_new_packets()?;
        }
        Ok(())
    }
}

impl fmt::Debug for NodeTls {
    /// Nothing of the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeTls(..)")
    }
}
