//! Reports what a Pulsar topic has at its source and no link can copy: its termination, and the messages that were only in its
//! compacted view when the copy began.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use thetis_catalog::SitePart;
use thetis_types::set_of;

use super::{Round, site};
use crate::fault::Fault;
use crate::partition::CopiedPartition;
use crate::reconcile::Memo;
use crate::remarks::Remarks;
use crate::source::{Listing, Source};

const OLDER_VIEW: &str = "older-view";

/// `topics` come from a Thetis, and the `new` ones are about to be created.
pub(super) fn differences(
    round: &Round<'_>,
    source: &mut Source,
    listing: &Listing,
    [topics, new]: [BTreeSet<&str>; 2],
) -> Result<Vec<String>, Fault> {
    let mut baseline = round.baseline("views")?;
    let is_wanted = |name: &str| topics.contains(name);
    let told = match site::ask_leaders::<Option<Vec<String>>>(
        source,
        listing,
        SitePart::Remarks,
        is_wanted,
    ) {
        // A leader that is down must not keep settings from being copied.
        Err(_) if new.is_empty() && !round.must_finish() => Vec::new(),
        told => told?,
    };
    baseline.retain(|topic, _| !new.contains(topic) && round.here().catalog.get(topic).is_some());
    let mut led = BTreeMap::<&str, usize>::new();
    for (topic, remarks) in &told {
        // A node of 0.4.0 does not count its partitions.
        let count = remarks.iter().flatten().find_map(|it| it.strip_prefix("led=")?.parse().ok());
        let sum = led.entry(topic).or_default();
        *sum = sum.saturating_add(count.unwrap_or(usize::MAX));
    }
    for topic in if round.must_finish() { &topics } else { &new } {
        let partitions = listing.topics.get(*topic).map_or(&[][..], |it| &it.partitions);
        if partitions.iter().any(|it| it.leader_id < 0)
            || led.get(topic).is_some_and(|it| *it < partitions.len())
        {
            return Err(format!("{topic} is changing its leader at the source; try again").into());
        }
    }
    let mut differences = Remarks::default();
    for (topic, remarks) in told {
        let has = |remark: &str| remarks.iter().flatten().any(|it| it == remark);
        if has("terminated") {
            differences
                .add(&topic, "it is terminated at the source; terminate it here after the switch");
        }
        if has(OLDER_VIEW)
            && (new.contains(&topic[..]) || baseline.get(&topic, OLDER_VIEW).is_some())
        {
            baseline.set(&topic, OLDER_VIEW, Some(Memo::Written(1)));
            let why = "the source's compacted view has messages from before the copy began; publish those keys again";
            differences.add(&topic, why);
        }
    }
    baseline.save()?;
    Ok(differences.sentences("topic"))
}

/// Names the topics whose source has restored records that this node's copies have deleted.
pub(super) fn restored(partitions: &[Arc<CopiedPartition>]) -> Vec<String> {
    let mut differences = Remarks::default();
    for topic in
        set_of(partitions.iter().filter(|it| it.restored_from().is_some()).map(|it| &it.topic))
    {
        differences.add(topic, "the source has restored records that are deleted here; delete the copy to copy it again");
    }
    differences.sentences("topic")
}
