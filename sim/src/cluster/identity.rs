//! Calls that reach the wrong node, copied directories, and the records of replicas that older releases wrote after such calls.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use thetis_meta::record::RecordKind;
use thetis_meta::{MetaStore as _, Write};
use thetis_types::thread;

use super::network::Way;
use super::scenarios::{A, B, C, RECORD, SHARD, STEP_MAX, Scenario};
use super::site::{HEALING_MAX, Site, records};
use crate::chance::one_of;
use crate::{Outcome, Setting};

/// As in `docs/formats/cluster-records.md`.
const REPLICAS: RecordKind = RecordKind { kind: 0x0803, schema: 1 };

/// One for each safeguard.
pub const IDENTITY_RULES: [Scenario; 5] = [
    Scenario {
        rule: "a connection proves which node it has reached",
        fault: "peer: any node is accepted",
        steps: |site| swap_addresses(site, &[]),
    },
    Scenario {
        rule: "an older node is recognised by its replica",
        fault: "peer: an older node is believed",
        steps: |site| swap_addresses(site, &[B, C]),
    },
    Scenario {
        rule: "a replica counts once",
        fault: "peer: a replica counts twice",
        steps: a_leader_is_named_twice,
    },
    Scenario {
        rule: "a takeover finds a replica that is named for another node",
        fault: "peer: a misplaced replica is lost",
        steps: |site| recover(site, [A, C, B]),
    },
    Scenario {
        rule: "a copied directory gets a new id",
        fault: "peer: a copy keeps its id",
        steps: a_directory_is_copied,
    },
];

/// Plays one of the eight wrong records that the leader A could write; the remainder of the seed says which.
#[must_use]
pub fn play_misnamed(setting: Setting) -> Outcome {
    let wrong = [[A, A], [A, B], [A, C], [B, A], [B, B], [C, A], [C, B], [C, C]];
    let [second, third] = wrong[(setting.seed % 8) as usize];
    super::play_steps(setting, move |site| recover(site, [A, second, third]))
}

impl Site {
    /// The ids that metadata names for the replicas of A, B and C.
    fn named(&self) -> [Option<u64>; 3] {
        let stored = self.meta.get(&records("copies").number(SHARD.0.into()));
        let stored = stored.expect("memory does not fail").expect("the shard exists");
        let (_, json) = REPLICAS.open(&stored.value).expect("a node wrote it");
        let all: Vec<Value> = serde_json::from_slice(&json).expect("a node wrote it");
        [A, B, C].map(|node| all.iter().find(|it| it["node"] == node)?["copy"].as_u64())
    }

    /// Ends all nodes, and names the replicas of `holders` for A, B and C.
    fn misname(&mut self, holders: [u32; 3]) {
        let ids = self.named();
        [A, B, C].into_iter().for_each(|node| self.lose(node));
        let entry =
            |(node, holder): (u32, u32)| json!({"node": node, "copy": ids[(holder - A) as usize]});
        let json = Value::from_iter((A..).zip(holders).map(entry)).to_string();
        let write =
            Write::put(records("copies").number(SHARD.0.into()), REPLICAS.seal(json.as_bytes()));
        let _ = self.meta.write(write).expect("memory does not fail");
    }
}

fn swap_addresses(site: &mut Site, older: &[u32]) {
    site.found(3);
    let before = site.named();
    site.shared.net.anonymous.lock().extend(older);
    site.shared.net.mislead(A, B, C);
    site.shared.net.mislead(A, C, B);
    let has_changed = site.wait(STEP_MAX, |_| site.named() != before);
    assert!(!has_changed, "a replica is named for another node");
}

fn a_leader_is_named_twice(site: &mut Site) {
    site.found(3);
    site.misname([A, B, A]);
    site.start(A);
    site.start(C);
    assert!(site.write(A, RECORD), "two nodes do not serve the shard");
    site.link(A, C, Way::Cut);
    assert!(!site.write(A, RECORD), "a record is acknowledged that only one replica has");
}

/// The nodes start one by one on a wrong record. A replica that it does not name lacks the last append.
fn recover(site: &mut Site, holders: [u32; 3]) {
    site.found(3);
    let lagging = [B, C].into_iter().find(|it| !holders.contains(it));
    site.link(A, lagging.unwrap_or(one_of(&[B, C])), Way::Cut);
    site.write(A, RECORD);
    site.misname(holders);
    let wrong = site.named();
    site.shared.net.open_all();
    for node in one_of(&[[A, B, C], [B, C, A], [C, A, B]]) {
        site.start(node);
        thread::sleep(STEP_MAX / 3);
    }
    assert!(site.wait(HEALING_MAX / 3, |_| site.named() != wrong), "the record stays wrong");
    site.await_whole();
    assert_eq!(BTreeSet::from(site.named()).len(), 3, "a replica is still named twice");
}

fn a_directory_is_copied(site: &mut Site) {
    site.found(3);
    let [.., lost] = site.named();
    let mut disks = site.machines[&C].snapshot();
    disks.insert(SHARD, site.machines[&one_of(&[A, B])].disk(SHARD).crash());
    site.roll_back(C, disks);
    let is_replaced = site.wait(HEALING_MAX / 4, |_| site.named()[2] != lost);
    assert!(is_replaced, "the copy never becomes a replica");
}
