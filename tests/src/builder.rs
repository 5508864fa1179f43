//! The one way in which tests describe a node or a cluster. [`Server`] and [`Cluster`] run what it builds.
//!
//! ```text
//! let node = Server::builder().listen(&[Admin, Pulsar]).flags(["--maintenance-interval=1s"]).start();
//! let nodes = Server::builder().listen(&[Text]).cluster(3);
//! let nodes = Server::builder().cluster_with(3, |index, node| node.flags([format!("--rack={index}")]));
//! ```

use std::path::{Path, PathBuf};

use crate::cluster::Cluster;
use crate::companions::Companions;
use crate::disk::Kind;
use crate::network::Host;
use crate::s3::{CREDENTIALS, S3Server};
use crate::server::Server;
use crate::slots;

/// What a node can listen for, beside Kafka's clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Listener {
    /// Operators, the HTTP API and the console.
    Admin,
    /// Pulsar's clients.
    Pulsar,
    /// Pulsar's tools and WebSocket clients.
    PulsarHttp,
    /// Clients of the schema registry.
    Registry,
    /// Text clients.
    Text,
    /// Other nodes. A node that has it and joins nobody founds a cluster.
    Peer,
}

impl Listener {
    pub(crate) fn flag(self) -> &'static str {
        match self {
            Listener::Admin => "--admin",
            Listener::Pulsar => "--pulsar",
            Listener::PulsarHttp => "--pulsar-http",
            Listener::Registry => "--registry",
            Listener::Text => "--text",
            Listener::Peer => "--cluster",
        }
    }
}

/// Describes a node. Each node that it builds gets a directory and addresses of its own.
#[derive(Clone, Default, Debug)]
#[must_use]
pub struct Builder {
    listeners: Vec<Listener>,
    pub(crate) flags: Vec<String>,
    pub(crate) environment: Vec<(String, String)>,
    pub(crate) host: Host,
    pub(crate) program: Option<PathBuf>,
    pub(crate) login: Option<(&'static str, &'static str)>,
}

impl Builder {
    /// Further listeners, on free addresses. [`Server::address`] tells which.
    pub fn listen(mut self, listeners: &[Listener]) -> Builder {
        self.listeners.extend(listeners);
        self
    }

    /// Further flags of `serve`, such as those for TLS or a rack.
    pub fn flags(mut self, flags: impl IntoIterator<Item: AsRef<str>>) -> Builder {
        self.flags.extend(flags.into_iter().map(|flag| flag.as_ref().to_owned()));
        self
    }

    /// Further variables of its environment.
    pub fn variables(mut self, variables: &[(&str, &str)]) -> Builder {
        let owned = variables.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
        self.environment.extend(owned);
        self
    }

    /// It keeps objects in the bucket of `objects`.
    pub fn objects(self, objects: &S3Server) -> Builder {
        self.flags(["--objects", &objects.url("e2e")]).variables(&CREDENTIALS)
    }

    /// It runs on a host of a [`Network`](crate::network::Network).
    pub fn host(mut self, host: &Host) -> Builder {
        self.host = host.clone();
        self
    }

    /// It runs this program instead of the one under test, until [`Server::set_program`].
    pub fn program(mut self, program: &Path) -> Builder {
        self.program = Some(program.to_owned());
        self
    }

    /// The user as whom [`Server::api`] and the waits of a cluster log in, if the admin listener asks for that.
    pub fn login(mut self, user: &'static str, password: &'static str) -> Builder {
        self.login = Some((user, password));
        self
    }

    /// It joins the cluster of `member`.
    pub fn join(self, member: &Server) -> Builder {
        let join = ["--join", member.address(Listener::Peer)];
        self.listen(&[Listener::Peer, Listener::Admin]).flags(join)
    }

    /// A node that does not run yet, so that the test can fill its directory. It never gets further nodes from
    /// `THETIS_E2E_NODES`.
    #[must_use]
    pub fn build(&self) -> Server {
        Server::new(self.with_addresses(), None)
    }

    /// A node that is ready.
    #[must_use]
    pub fn start(&self) -> Server {
        let mut node = self.with_addresses();
        let companions = Companions::of(&mut node.flags, &node.environment);
        let mut server = Server::new(node, companions);
        server.start_again();
        server
    }

    /// The same on a disk of its own whose power can be cut; `None`, with a message, where that cannot be had.
    #[must_use]
    pub fn start_on_disk(&self, kind: Kind) -> Option<Server> {
        let mut server = self.build();
        server.mount(kind)?;
        server.start_again();
        Some(server)
    }

    /// A cluster of `count` such nodes that is [ready](Cluster::start). Each has an admin listener.
    #[must_use]
    pub fn cluster(&self, count: usize) -> Cluster {
        self.cluster_with(count, |_, node| node)
    }

    /// The same with nodes that differ: `each` gets the index of a node, from 0.
    pub fn cluster_with(
        &self,
        count: usize,
        each: impl FnMut(usize, Builder) -> Builder,
    ) -> Cluster {
        Cluster::start(self.members(count, each))
    }

    /// The nodes of [`Builder::cluster_with`], not running yet. The first is the founder.
    pub fn members(
        &self,
        count: usize,
        mut each: impl FnMut(usize, Builder) -> Builder,
    ) -> Vec<Server> {
        // Waits for room for all of them.
        drop(slots::take(count * slots::NODE));
        let mut nodes: Vec<Server> = Vec::new();
        for index in 0..count {
            let node = match nodes.first() {
                None => self.clone().listen(&[Listener::Peer, Listener::Admin]),
                Some(founder) => self.clone().join(founder),
            };
            nodes.push(each(index, node).build());
        }
        nodes
    }

    /// Gives an address to each listener that has none in the flags.
    fn with_addresses(&self) -> Builder {
        let mut node = self.clone();
        for listener in &self.listeners {
            if value_of(&node.flags, listener.flag()).is_none() {
                node.flags.extend([listener.flag().to_owned(), self.host.free_address()]);
            }
        }
        node
    }
}

/// The value of a flag, given as `--name value` or as `--name=value`.
pub(crate) fn value_of<'a>(flags: &'a [String], name: &str) -> Option<&'a str> {
    flags.iter().enumerate().find_map(|(at, flag)| match flag.strip_prefix(name)? {
        "" => flags.get(at + 1).map(String::as_str),
        rest => rest.strip_prefix('='),
    })
}
