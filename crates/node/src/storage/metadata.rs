//! Where a node of a cluster has its metadata: with the other nodes, or in an external store. Owns all that differs
//! between the two.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use thetis_admin::{DamagedFile, Verified};
use thetis_cluster::VOTERS_MAX;
use thetis_meta::{MetaError, MetaStore};
use thetis_net::peer::Peers;
use thetis_raft::{FileDamage, Member, MemberId, Scrubbed};
use thetis_types::clock::Clock;
use thetis_types::measure::Samples;
use thetis_types::{Fault, FaultCode};

use super::external::{Membership, check_unbound};
use super::forming;
use super::forming::{check_running, not_kept};
use crate::Error;
use crate::config::settings::Settings;
use crate::config::value::Address;
use crate::port::{NodePort, listen};
use crate::startup::Startup;

/// How long [`Metadata::verify`] waits for a repair.
const REPAIR_WAIT_MAX: Duration = Duration::from_secs(15);

/// A node's part in the metadata.
pub(crate) enum Metadata {
    BuiltIn(Arc<Member>),
    External(Box<Membership>),
}

impl Metadata {
    /// Founds, joins or comes back. Clients reach the node at `kafka`. `check_founding` may refuse a new cluster.
    pub(crate) fn start(
        settings: &Settings,
        kafka: &Address,
        port: &NodePort,
        clock: &Arc<dyn Clock>,
        startup: &Startup,
        check_founding: &dyn Fn() -> Result<(), Error>,
    ) -> Result<Metadata, Error> {
        if let Some(url) = &settings.metadata_url {
            let address = format!("{kafka} on {}", listen(settings).host);
            let membership = Membership::begin(&settings.data_dir, url, address, startup)?;
            return Ok(Metadata::External(Box::new(membership)));
        }
        check_unbound(&settings.data_dir)?;
        let member = forming::member(settings, port, clock, startup, check_founding)?;
        Ok(Metadata::BuiltIn(Arc::new(member)))
    }

    pub(crate) fn store(&self) -> Arc<dyn MetaStore> {
        match self {
            Metadata::BuiltIn(member) => member.clone(),
            Metadata::External(membership) => membership.store.clone(),
        }
    }

    /// Makes all present and later calls of this node fail at once.
    pub(crate) fn stop_calls(&self) {
        match self {
            Metadata::BuiltIn(member) => member.stop_calls(),
            Metadata::External(membership) => membership.store.stop_calls(),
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

    /// Makes this node's membership name its address. A member of the built-in metadata sees to that itself.
    pub(crate) fn record_address(&self) -> Result<(), MetaError> {
        let Metadata::External(membership) = self else { return Ok(()) };
        membership.record_address()
    }

    /// The address of the external store.
    pub(crate) fn place(&self) -> Option<String> {
        let Metadata::External(membership) = self else { return None };
        Some(membership.url.place().to_owned())
    }

    /// What is wrong with this node's metadata, or with the external store.
    pub(crate) fn faults(&self) -> Vec<Fault> {
        match self {
            Metadata::BuiltIn(member) => member.faults(),
            Metadata::External(membership) => {
                let fault = |error| {
                    Fault::new(
                        FaultCode::MetadataUnavailable,
                        "metadata",
                        format!("the metadata store {error}"),
                    )
                };
                membership.store.fault().map(fault).into_iter().collect()
            }
        }
    }

    /// Adds the counts of damage and repairs.
    pub(crate) fn measure(&self, into: &mut Samples) {
        if let Metadata::BuiltIn(member) = self {
            member.measure(into);
        }
    }

    /// Reads the member's files now. An external store has none here.
    pub(crate) fn verify(&self) -> Result<Verified, MetaError> {
        let Metadata::BuiltIn(member) = self else { return Ok(Verified::default()) };
        let Scrubbed { files, bytes, repaired, damaged } = member.scrub(REPAIR_WAIT_MAX)?;
        let damaged = damaged.into_iter().map(|FileDamage { file, why }| DamagedFile {
            shard: None,
            engine: "metadata".to_owned(),
            file: file.to_owned(),
            why,
        });
        Ok(Verified { files, bytes, repaired, damaged: damaged.collect(), ..Verified::default() })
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

    /// Gives a member a vote, however many have one, or takes it.
    pub(crate) fn set_vote(&self, name: u64, votes: bool) -> Result<(), MetaError> {
        match self {
            Metadata::BuiltIn(member) if votes => member.promote(MemberId(name)),
            Metadata::BuiltIn(member) => member.demote(MemberId(name)),
            Metadata::External(_) => Ok(()),
        }
    }

    /// Gives this node a vote, unless there are enough. Without one it works all the same.
    pub(crate) fn take_vote(&self) {
        if let Err(error) = self.give_vote(self.name()) {
            tracing::warn!(%error, "this node has no vote on metadata; `thetis cluster add` gives it one");
        }
    }

    /// Takes the votes of the nodes that had this one's address.
    pub(crate) fn demote_replaced(&self) -> Result<(), MetaError> {
        let voters = self.voters();
        let mut replaced = self.replaced()?.into_iter().filter(|name| voters.contains(name));
        replaced.try_for_each(|name| self.set_vote(name, false))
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

    /// Waits until the node can no longer keep its part, or its cluster turns out to be a second one.
    pub(crate) async fn failed(&self, data: &Path, peers: &Peers) -> Error {
        let Metadata::BuiltIn(member) = self else { return std::future::pending().await };
        tokio::select! {
            why = member.failed() => not_kept(member, why),
            error = forming::watch_for_earlier_cluster(data, member, peers) => error,
        }
    }

    /// As [`check_running`].
    pub(crate) fn check_running(&self) -> Result<(), Error> {
        let Metadata::BuiltIn(member) = self else { return Ok(()) };
        check_running(member)
    }
}
