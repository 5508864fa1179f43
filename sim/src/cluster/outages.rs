//! Faults that last, or come at a bad moment, and still leave enough of a cluster to serve the first shard.

use std::time::Duration;

use thetis_journal::sim::{Call, Fault};
use thetis_types::thread;

use super::machine::{End, Machine};
use super::metadata::Access;
use super::network::Way;
use super::play_steps;
use super::scenarios::{A, B, C, RECORD, SECOND, SHARD};
use super::site::Site;
use crate::chance::below;
use crate::{Outcome, Setting};

/// Each plays one of them.
pub const OUTAGES: [fn(Setting) -> Outcome; 5] = [
    |setting| play_steps(setting, the_farthest_replica_reaches_no_metadata),
    |setting| play_steps(setting, the_first_node_reaches_no_replica),
    |setting| play_steps(setting, a_new_node_hangs),
    |setting| play_steps(setting, a_new_replica_changes_its_address),
    |setting| play_steps(setting, a_term_ends_while_the_shard_is_opened),
];

fn the_first_node_reaches_no_replica(site: &mut Site) {
    site.found(3);
    site.isolate(A);
    site.end(A, End::Kill);
    site.start(A);
    thread::sleep(SECOND);
    assert!(site.write(site.successor().0, RECORD), "the other two do not take over");
}

fn the_farthest_replica_reaches_no_metadata(site: &mut Site) {
    site.found(3);
    site.access(A, Access::Cut);
    for other in [B, C] {
        site.machines[&other].disk(SHARD).fail(Some(Fault {
            call: Call::Write,
            after: 0,
            sticky: true,
        }));
    }
    site.write(A, RECORD);
    site.machines.values().for_each(Machine::repair_disks);
    assert!(
        site.write(site.successor().0, RECORD),
        "the shard goes to a node that never hears of it"
    );
}

fn a_new_node_hangs(site: &mut Site) {
    site.found(2);
    site.link(A, C, Way::Slow(20 * SECOND));
    site.add();
    thread::sleep(SECOND);
    site.node(B).expect("it runs").operator.drain(A, true).expect("metadata answers");
    assert!(site.write(B, RECORD), "the owner does nothing else while it waits for the new node");
}

fn a_new_replica_changes_its_address(site: &mut Site) {
    site.found(1);
    site.link(A, B, Way::Slow(SECOND));
    site.add();
    thread::sleep(3 * SECOND);
    site.end(B, End::Kill);
    site.machines.get_mut(&B).expect("it was added").port += 1;
}

fn a_term_ends_while_the_shard_is_opened(site: &mut Site) {
    site.found(3);
    for _ in 0..20 {
        let before = site.view().shards[&SHARD].clone();
        before.owner.inspect(|owner| site.end_lease(*owner));
        site.wait(5 * SECOND, |view| {
            view.shards[&SHARD].epoch > before.epoch && view.owner(SHARD).is_some()
        });
        thread::sleep(Duration::from_millis(below(40)));
    }
}
