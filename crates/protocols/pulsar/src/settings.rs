//! The settings of the front, and the addresses that clients are given.

use std::sync::Arc;
use std::time::Duration;

use thetis_access::{Access, TokenSecret};
use thetis_catalog::Node;
use thetis_net::peer::Peers;
use thetis_net::{Address, Clients};

/// What addresses of clients begin with.
pub const PLAIN: &str = "pulsar://";

/// The same for clients that use TLS.
pub const ENCRYPTED: &str = "pulsar+ssl://";

/// How the front behaves.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Where clients are told to connect in the clear: host and port.
    pub advertised: Option<(String, u16)>,
    /// Where they are told to connect if they want TLS.
    pub advertised_tls: Option<(String, u16)>,
    /// Whether lookups tell clients to stay at the address that they were given. Only for a node that runs alone.
    pub keeps_service_url: bool,
    /// The name of its cluster in the admin API.
    pub cluster: String,
    /// The other nodes of its cluster.
    pub peers: Peers,
    /// Users and rules.
    pub access: Arc<Access>,
    /// Whether clients have to prove that they are a user.
    pub authenticates: bool,
    /// What tokens may be signed with, besides the keys of the identity provider.
    pub token_secret: Option<TokenSecret>,
    /// Bytes of a message that clients are told to stay within; at most [`crate::wire::MESSAGE_BYTES_MAX`].
    pub message_bytes_max: u64,
    /// Whether a topic that does not exist is made when somebody writes to it or reads it, unless administrators say
    /// otherwise.
    pub auto_create_topics: bool,
    /// Connections at a time.
    pub connections_max: usize,
    /// The clients of all listeners of the process.
    pub clients: Clients,
    /// How long a client may say nothing before it is asked whether it is there; after as long again it is let go.
    pub silence_max: Duration,
}

impl Settings {
    /// Where clients connect: in the clear, and encrypted.
    pub(crate) fn service_urls(&self) -> Urls {
        let url = |scheme, place: &Option<(String, u16)>| {
            place.as_ref().map(|place| format!("{scheme}{}", address(place)))
        };
        let Settings { advertised, advertised_tls, .. } = self;
        (url(PLAIN, advertised), url(ENCRYPTED, advertised_tls))
    }
}

/// Where clients connect to a node: in the clear, and encrypted.
pub(crate) type Urls = (Option<String>, Option<String>);

/// For URLs, in which an IPv6 host needs brackets. Earlier releases publish it with them if their setting has them.
pub(crate) fn address((host, port): &(String, u16)) -> Address {
    Address { host: host.trim_matches(['[', ']']).to_owned(), port: *port }
}

pub(crate) fn urls_of(node: &Node) -> Urls {
    let url = |scheme: &str| {
        node.listeners.get(scheme).map(|place| format!("{scheme}{}", address(place)))
    };
    (url(PLAIN), url(ENCRYPTED))
}
