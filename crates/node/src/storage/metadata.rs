//! Where a node of a cluster has its metadata: with the other nodes, or in an external store. Owns all that differs
//! between the two.

use std::sync::Arc;

use thetis::SystemEntropy;
use thetis_meta::{MetaError, MetaStore};
use thetis_net::peer::Service;
use thetis_raft::{Member, MemberId, Tcp};
use thetis_types::Fault;
use thetis_types::clock::Clock;

use super::clustered::listen;
use super::external::{Membership, check_unbound};
use crate::Error;
use crate::config::settings::Settings;
use crate::config::value::{Address, Listen};
use crate::port::NodePort;

/// Members that vote. More would make each change slower and no node safer.
const VOTERS_MAX: usize = 5;

/// A node's part in the metadata.
pub(crate) enum Metadata {
    BuiltIn(Arc<Member>),
    External(Box<Membership>),
}

impl Metadata {
    /// Founds, joins or comes back. Clients reach the node at `kafka`.
    pub(crate) fn start(
        settings: &Settings,
        kafka: &Address,
        port: &NodePort,
        clock: &Arc<dyn Clock>,
    ) -> Result<Metadata, Error> {
        if let Some(url) = &settings.metadata_url {
            let address = format!("{kafka} on {}", listen(settings).host);
            let membership = Membership::begin(&settings.data_dir, url, address)?;
            return Ok(Metadata::External(Box::new(membership)));
        }
        check_unbound(&settings.data_dir)?;
        let member = member(settings, port, clock).map_err(|error| {
            Error::failed(format!("could not become part of the cluster: {error}"))
        })?;
        let metadata = Metadata::BuiltIn(Arc::new(member));
        if let Err(error) = metadata.give_vote(metadata.name()) {
            tracing::warn!(%error, "this node has no vote on metadata; `thetis cluster add` gives it one");
        }
        Ok(metadata)
    }

    pub(crate) fn store(&self) -> Arc<dyn MetaStore> {
        match self {
            Metadata::BuiltIn(member) => member.clone(),
            Metadata::External(membership) => membership.store.clone(),
        }
    }

    /// Names the cluster.
    pub(crate) fn cluster(&self) -> u128 {
        match self {
            Metadata::BuiltIn(member) => member.status().cluster.0,
            Metadata::External(membership) => membership.store.id().0.into(),
        }
    }

    /// Names this node for ever.
    pub(crate) fn name(&self) -> u64 {
        match self {
            Metadata::BuiltIn(member) => member.status().member.0,
            Metadata::External(membership) => membership.name,
        }
    }

    /// Where other members reach this one; none with an external store.
    pub(crate) fn address(&self) -> Option<String> {
        let Metadata::BuiltIn(member) = self else { return None };
        let status = member.status();
        status.members.iter().find(|it| it.member == status.member).map(|it| it.address.clone())
    }

    /// The address of the external store.
    pub(crate) fn place(&self) -> Option<String> {
        let Metadata::External(membership) = self else { return None };
        Some(membership.url.place().to_owned())
    }

    /// What is wrong with the external store.
    pub(crate) fn fault(&self) -> Option<Fault> {
        let Metadata::External(membership) = self else { return None };
        let error = membership.store.fault()?;
        Some(Fault { what: format!("the metadata store {error}"), passes: true })
    }

    /// The names of the nodes that vote.
    pub(crate) fn voters(&self) -> Vec<u64> {
        let Metadata::BuiltIn(member) = self else { return Vec::new() };
        member.status().members.iter().filter(|it| it.votes).map(|it| it.member.0).collect()
    }

    /// A member that joined gets a vote, unless there are enough.
    pub(crate) fn give_vote(&self, to: u64) -> Result<(), MetaError> {
        let Metadata::BuiltIn(member) = self else { return Ok(()) };
        let voters = self.voters();
        if voters.contains(&to) || voters.len() >= VOTERS_MAX {
            Ok(())
        } else {
            member.promote(MemberId(to))
        }
    }

    /// Ends the membership of a node.
    pub(crate) fn remove(&self, name: u64) -> Result<(), MetaError> {
        match self {
            Metadata::BuiltIn(member) => member.remove(MemberId(name)),
            Metadata::External(membership) => membership.remove(name),
        }
    }

    /// The names of other nodes that had this one's address.
    pub(crate) fn replaced(&self) -> Result<Vec<u64>, MetaError> {
        let status = match self {
            Metadata::BuiltIn(member) => member.status(),
            Metadata::External(membership) => return membership.replaced(),
        };
        let here =
            status.members.iter().find(|it| it.member == status.member).map(|it| &it.address);
        let others = status.members.iter().filter(|it| it.member != status.member);
        Ok(others.filter(|it| Some(&it.address) == here).map(|it| it.member.0).collect())
    }

    /// Waits until the node can no longer keep its part; says why.
    pub(crate) async fn failed(&self) -> String {
        match self {
            Metadata::BuiltIn(member) => member.failed().await.to_string(),
            Metadata::External(_) => std::future::pending().await,
        }
    }
}

fn member(settings: &Settings, port: &NodePort, clock: &Arc<dyn Clock>) -> Result<Member, String> {
    let options = thetis_raft::Options {
        incoming: port.port.incoming(Service::Metadata),
        address: port.address.to_string(),
        network: Arc::new(Tcp(port.peers.clone())),
        clock: Arc::clone(clock),
        entropy: Arc::new(SystemEntropy),
        silence: thetis_raft::Options::SILENCE,
    };
    std::fs::create_dir_all(&settings.data_dir).map_err(|error| error.to_string())?;
    let member = match &settings.cluster_join {
        Listen::At(known) => Member::join(&settings.data_dir, options, vec![known.to_string()]),
        Listen::Off => Member::open_or_found(&settings.data_dir, options),
    };
    member.map_err(|error| error.to_string())
}
