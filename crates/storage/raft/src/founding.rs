//! How a directory becomes that of a member: by founding a cluster, or by joining one. `seeds` finds out which.

mod rule;
mod seeds;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use thetis_meta::replica::{Founding, Replica};
use thetis_meta::{EMBEDDED_FILE, MetaError, Refusal};
use thetis_types::clock::Entropy;
use tokio::time::{Instant, sleep};

use crate::engine::Engine;
use crate::frame::Hello;
use crate::link::{Link, Network, RESPONSE_WAIT_MIN};
use crate::log::{Identity, Log};
use crate::member::{Member, Options};
use crate::message::MembersChange;
use crate::types::{ClusterId, MemberId, Position, encode, unavailable};

pub use seeds::{Forming, FormingError};

/// How long a new node waits for the one that it joins, in [`Options::silence`]s, and the pause between two tries.
const JOIN_SILENCES_MAX: u32 = 30;
const ASK_AGAIN: Duration = Duration::from_millis(100);

impl Member {
    /// Founds a cluster with this node as its only member. The metadata in `directory`, if there is any, becomes the
    /// cluster's.
    ///
    /// # Errors
    /// [`Refusal::OfMember`] when the directory belongs to a member already; otherwise as
    /// [`thetis_meta::EmbeddedStore::open`].
    pub fn found(directory: &Path, options: Options) -> Result<Member, MetaError> {
        let entropy = &*options.entropy;
        let cluster = u128::from(name(entropy)) << 64 | u128::from(name(entropy));
        let identity = Identity::new(ClusterId(cluster), MemberId(name(entropy)));
        let position = Position::founding(identity.member, &options.address);
        become_member(directory, identity, Founding::WithData, &position)?;
        Member::open(directory, options)
    }

    /// Joins the cluster that one of `members`, addresses, belongs to; goes on where an earlier attempt was broken
    /// off. The new member gets the log and does not vote until it is promoted.
    ///
    /// # Errors
    /// [`Refusal::OfNoMember`] when the directory has metadata of its own,
    /// [`Refusal::Unavailable`] when no member or no leader can be reached.
    pub fn join(
        directory: &Path,
        options: Options,
        members: Vec<String>,
    ) -> Result<Member, MetaError> {
        let address = options.address.clone();
        let member = if Member::owns(directory)? {
            Member::open_with_seeds(directory, options, members)?
        } else {
            let network = Arc::clone(&options.network);
            let found = find(network, members.clone(), options.silence * JOIN_SILENCES_MAX);
            let cluster = Engine::start().map_err(unavailable)?.wait(found)?;
            Member::enter(directory, options, cluster, members)?
        };
        member.ask_to_be_added(address)?;
        Ok(member)
    }

    /// Whether a directory belongs to a member.
    ///
    /// # Errors
    /// Its metadata cannot be opened. That says nothing about it, and nothing in it may be replaced.
    pub fn owns(directory: &Path) -> Result<bool, MetaError> {
        if crate::files::has_identity(directory) {
            return Ok(true);
        }
        if !directory.join(EMBEDDED_FILE).exists() {
            return Ok(false);
        }
        match Replica::open(directory) {
            Ok(_) => Ok(true),
            Err(MetaError::Refused(Refusal::OfNoMember)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// The first half of [`Member::join`] for a cluster that is known: makes the directory that of a new member.
    ///
    /// # Errors
    /// [`Refusal::OfNoMember`] when the directory has metadata of its own, [`Refusal::OfMember`] when it belongs to a
    /// member already.
    pub fn enter(
        directory: &Path,
        options: Options,
        cluster: ClusterId,
        members: Vec<String>,
    ) -> Result<Member, MetaError> {
        let identity = Identity::new(cluster, MemberId(name(&*options.entropy)));
        become_member(directory, identity, Founding::Empty, &Position::default())?;
        Member::open_with_seeds(directory, options, members)
    }

    /// The second half of [`Member::join`]: has the cluster add this member at `address`, unless it is added already.
    ///
    /// # Errors
    /// [`Refusal::Unavailable`] when no leader can be reached, or [`MetaError::Unknown`]. It may be called again.
    pub fn ask_to_be_added(&self, address: String) -> Result<(), MetaError> {
        if self.status().members.iter().any(|peer| peer.member == self.host.member) {
            return Ok(());
        }
        self.change(MembersChange::Add(self.host.member, address))
    }
}

/// Makes a directory that of a member. The log comes first: a crash before the second step leaves a file that means
/// nothing, and the next attempt replaces it.
fn become_member(
    directory: &Path,
    identity: Identity,
    founding: Founding,
    position: &Position,
) -> Result<(), MetaError> {
    if Member::owns(directory)? {
        return Err(Refusal::OfMember.into());
    }
    Log::create(directory, identity).map_err(unavailable)?;
    Replica::claim(directory, founding, &encode(position))
}

/// Asks members which cluster they belong to. One that may still be starting is asked again until `timeout` is over.
async fn find(
    network: Arc<dyn Network>,
    members: Vec<String>,
    timeout: Duration,
) -> Result<ClusterId, MetaError> {
    let until = Instant::now() + timeout;
    loop {
        let mut failure = io::Error::other("no member was named; give the address of at least one");
        let mut may_be_starting = false;
        for address in &members {
            let hello = Hello { cluster: None, to: None };
            let error = match Link::open(&*network, address, hello, RESPONSE_WAIT_MIN).await {
                Ok(link) => return Ok(link.peer.cluster),
                Err(error) => error,
            };
            may_be_starting |=
                error.raw_os_error().is_some() || error.kind() == io::ErrorKind::TimedOut;
            failure = io::Error::new(error.kind(), format!("{address}: {error}"));
        }
        if !may_be_starting || Instant::now() >= until {
            return Err(unavailable(failure));
        }
        sleep(ASK_AGAIN).await;
    }
}

/// A random name; zero is none.
fn name(entropy: &dyn Entropy) -> u64 {
    entropy.next_u64().max(1)
}
