//! A node without a cluster asks its seeds, and responds to their inquiries, until `rule` says what it does. Writes
//! nothing.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use thetis_meta::{MetaError, Refusal};
use thetis_net::peer::Names;
use thetis_net::{Connection, serve};
use thetis_types::set_of;
use tokio::io::AsyncReadExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::name;
use super::rule::{Response, Step, next_step};
use crate::engine::Engine;
use crate::frame::inquiry::{Caller, Seed, Standing, Unformed, inquire};
use crate::frame::{Verdict, Welcome};
use crate::link::{Links, Network};
use crate::member::{Options, listening};
use crate::message::Call;
use crate::router::Router;
use crate::types::{ClusterId, MemberId};

/// How long the lookup of a seed's name may take, and its response.
const INQUIRY_WAIT_MAX: Duration = Duration::from_secs(5);

/// Pause between two rounds of inquiries.
const ROUND_PAUSE: Duration = Duration::from_millis(200);

/// How long a founder first listens for members of an earlier cluster, in [`Options::silence`]s.
const LISTEN_SILENCES: u32 = 2;

/// How a node gets its cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Forming {
    /// With [`crate::Member::found`].
    Found,
    /// With [`crate::Member::enter`]. The cluster had a leader just now.
    Join {
        /// The cluster.
        cluster: ClusterId,
        /// The addresses of some of its members.
        members: Vec<String>,
    },
}

/// Why a node neither founds nor joins a cluster. Its directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum FormingError {
    /// No other seed accepts this node.
    #[error("this node and its seeds refuse each other: {seeds}")]
    Refused {
        /// Their addresses and reasons.
        seeds: String,
    },
    /// Members of some cluster have called, or the standing was [`Standing::KnowsCluster`] from the start.
    #[error("no cluster was created: there is an earlier cluster, and no seed is a member of it")]
    EarlierCluster,
    /// Only the founder can bring data.
    #[error("this node and the seed {seed} both have data from running alone")]
    TwoWithData {
        /// The address of the other one.
        seed: String,
    },
    /// Its standing is [`Standing::OnlyJoins`], and it has no other seed.
    #[error("this node may not create a cluster, and knows no other node")]
    NoFounder,
    /// The caller has ended the wait.
    #[error("the wait for the cluster was ended")]
    Ended,
    /// No thread can be started.
    #[error("could not start: {0}")]
    Io(#[from] io::Error),
}

impl Forming {
    /// Blocks until one of `seeds`, addresses, is a member of a cluster that has a leader, or until all of them agree
    /// that this node founds one. The node may be among them, under any name; without seeds it is its only one.
    ///
    /// `keep_waiting` is told after each round what the node waits for.
    ///
    /// # Errors
    /// Waiting would not help, or `keep_waiting` returned false.
    pub fn decide(
        options: &Options,
        seeds: &[String],
        standing: Standing,
        keep_waiting: &dyn Fn(&str) -> bool,
    ) -> Result<Forming, FormingError> {
        let me = Unformed { standing, token: name(&*options.entropy), choice: 0 };
        let me = Arc::new(Mutex::new(me));
        Engine::start()?.handle().block_on(async {
            let (stop, stopped) = watch::channel(false);
            let published = Arc::clone(&me);
            let session = move |connection, _, _| respond(connection, Arc::clone(&published));
            let incoming = options.incoming.clone();
            let serving = tokio::spawn(serve(incoming, listening(), stopped, session));
            let decided = rounds(options, seeds, &me, keep_waiting).await;
            stop.send_replace(true);
            let _ = serving.await;
            decided
        })
    }
}

async fn rounds(
    options: &Options,
    seeds: &[String],
    published: &Mutex<Unformed>,
    keep_waiting: &dyn Fn(&str) -> bool,
) -> Result<Forming, FormingError> {
    let earliest_founding = Instant::now() + options.silence * LISTEN_SILENCES;
    loop {
        let me = *published.lock();
        let responses = match seeds {
            [] => vec![(options.address.clone(), Ok(Seed::Unformed(me)))],
            _ => {
                let each = seeds.iter().map(|seed| ask_name(&*options.network, seed));
                join_all(each).await.into_iter().flatten().collect()
            }
        };
        let what = match next_step(me, &responses) {
            Step::Fail(error) => return Err(error),
            Step::Found if Instant::now() >= earliest_founding && *published.lock() == me => {
                return Ok(Forming::Found);
            }
            Step::Found => "calls of an earlier cluster, before it creates a new one".to_owned(),
            Step::Join(cluster, members) => match check_leader(options, cluster, &members).await {
                Ok(()) => return Ok(Forming::Join { cluster, members }),
                Err(MetaError::Refused(Refusal::Unavailable { cause })) => {
                    format!("a quorum of the cluster that it joins: {cause}")
                }
                Err(error) => format!("the cluster that it joins: {error}"),
            },
            Step::Wait { choice, what } => {
                let mut published = published.lock();
                published.choice = choice;
                // Other nodes may have it among their seeds, and must not choose it.
                if published.standing == Standing::Empty && is_no_seed(me, &responses) {
                    published.standing = Standing::OnlyJoins;
                }
                what
            }
        };
        if !keep_waiting(&what) {
            return Err(FormingError::Ended);
        }
        sleep(ROUND_PAUSE).await;
    }
}

fn is_no_seed(me: Unformed, responses: &[Response]) -> bool {
    let is_other = |seed: &Seed| matches!(seed, Seed::Unformed(it) if it.token != me.token);
    responses.iter().all(|(_, response)| response.as_ref().is_ok_and(is_other))
}

/// A directory stays free until the cluster can take the node: one without a quorum may be replaced by a new one.
async fn check_leader(
    options: &Options,
    cluster: ClusterId,
    members: &[String],
) -> Result<(), MetaError> {
    let links = Arc::new(Links::new(Arc::clone(&options.network), cluster, options.silence));
    Router::new(links, None, members.to_vec()).call(Call::Barrier).await.map(drop)
}

/// Asks every address of a name: with only one of them, each node behind a shared name could find only itself.
async fn ask_name(network: &dyn Network, seed: &str) -> Vec<Response> {
    let found = Names::default().resolve(seed, INQUIRY_WAIT_MAX).await;
    let addresses: BTreeSet<SocketAddr> = match found {
        Ok(addresses) => set_of(addresses),
        Err(error) => return vec![(seed.to_owned(), Err(error))],
    };
    if addresses.len() <= 1 {
        return vec![ask(network, seed.to_owned()).await];
    }
    let family = |is_ipv4| {
        let same = addresses.iter().filter(move |it| it.is_ipv4() == is_ipv4);
        join_all(same.map(|address| ask(network, address.to_string())))
    };
    // A node listens on one family of addresses, and its name often has both.
    let (ipv4, ipv6) = tokio::join!(family(true), family(false));
    let responds = |family: &[Response]| family.iter().any(|(_, response)| response.is_ok());
    if ipv4.is_empty() || (responds(&ipv6) && !responds(&ipv4)) { ipv6 } else { ipv4 }
}

async fn ask(network: &dyn Network, address: String) -> Response {
    let asked = async { inquire(&mut network.dial(&address, None).await?).await };
    let response = timeout(INQUIRY_WAIT_MAX, asked).await.unwrap_or_else(|late| Err(late.into()));
    (address, response)
}

async fn respond(mut connection: Connection, published: Arc<Mutex<Unformed>>) -> io::Result<()> {
    match Caller::read(&mut connection).await? {
        Caller::Inquirer => {
            let me = *published.lock();
            me.write(&mut connection).await
        }
        // The node has lost its directory. As a cluster of its own it would take records from the clients of the old one.
        Caller::Member => {
            published.lock().standing = Standing::KnowsCluster;
            let verdict = Verdict::OtherMember;
            let welcome = Welcome { verdict, cluster: ClusterId(0), member: MemberId(0) };
            welcome.write(&mut connection).await
        }
        // It gives up by itself and tries again; any verdict would end it.
        Caller::Other => connection.read(&mut [0]).await.map(drop),
    }
}
