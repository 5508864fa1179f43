//! Several nodes over one scheduler: the real cluster, replication, catalog, store and journal, on simulated disks and a
//! simulated network. Metadata is one store in memory that each node reaches in its own unreliable way; Raft is not here.
//!
//! | module | contains |
//! |---|---|
//! | `network` | connections that are slow, stall in one direction or both, and break |
//! | `metadata` | a node's way to the metadata: cut off, held up, or with writes that arrive much later |
//! | `machine` | the disks of a node, and the process that runs on them |
//! | `clients` | writers and readers on every node, and what they were promised |
//! | `site` | all machines, and what can be done to them |
//! | `storm` | a history of random faults |
//! | `scenarios` | for each rule of the protocol, the faults that lose a record without it |
//! | `outages` | faults that last, beside which a shard must be served |
//! | `damage` | sealed files that are damaged on one node, which then leads |
//! | `identity` | calls that reach the wrong node, and the records that older releases wrote after such calls |
//! | `empty_nodes` | nodes that return with empty disks, beside a bucket |
//! | `clocks` | machines and clients with wrong clocks, beside retention |
//! | `broker` | coordinators, partitions and cursors on a node, and calls to them |
//! | `applications` | transactional producers, groups and a subscription, and what they were promised |
//! | `pulsar` | Pulsar's server on each node, its clients, and what they were promised |
//! | `moves` | operators who move, trim and delete; for each rule of moves, the faults that do harm without it |
//! | `racks` | many nodes that form, balance, and lose a rack |
//! | `incidents` | failures that operators meet, each with the fault in the code that would make it harmful |

mod applications;
mod broker;
mod clients;
mod clocks;
mod damage;
mod empty_nodes;
mod full_disks;
mod health;
mod identity;
mod idle;
mod incidents;
mod machine;
mod metadata;
mod moves;
mod network;
mod outages;
mod pulsar;
mod racks;
mod scenarios;
mod site;
mod slowness;
mod storm;

pub use clocks::WRONG_CLOCKS;
pub use damage::{
    play_changed_last_record, play_damage, play_damaged_tail, play_random_damage,
    play_unnoticed_loss,
};
pub use empty_nodes::{EMPTY_NODES, play_empty_nodes};
pub use full_disks::FULL_DISKS;
pub use identity::{IDENTITY_RULES, play_misnamed};
pub use incidents::INCIDENTS;
pub use moves::MOVE_RULES;
pub use outages::OUTAGES;
pub use pulsar::PULSAR_INCIDENTS;
use scenarios::{A, B, C};
pub use scenarios::{SCENARIOS, Scenario};
use site::Site;

use crate::chance::one_of;
use crate::{Outcome, Setting, run};

/// Plays the random history of a seed.
#[must_use]
pub fn play(setting: Setting) -> Outcome {
    play_steps(setting, storm::play)
}

/// Seeds of [`play_coordinators`] that are multiples of this damage disks.
const DAMAGE_EVERY: u64 = 4;

/// Plays a random history with transactions, groups and a subscription. Its faults are those of [`play`], or damaged
/// disks on one node at a time.
#[must_use]
pub fn play_coordinators(setting: Setting) -> Outcome {
    let has_damage = setting.seed.is_multiple_of(DAMAGE_EVERY);
    play_steps(setting, if has_damage { coordinate_on_damage } else { coordinate_in_storm })
}

fn coordinate_in_storm(site: &mut Site) {
    site.found(one_of(&[3, 3, 4]));
    site.add_brokers([(); 3].map(|()| one_of(&[A, B, C]))).start();
    storm::strike_at_random(site);
}

fn coordinate_on_damage(site: &mut Site) {
    damage::fill(site);
    // On the shard whose files are damaged.
    site.add_brokers([A; 3]).start();
    damage::damage_any_file(site);
    damage::roll_back_any_node(site);
}

/// The remainder of a seed by this decides which kind of history [`play_pulsar`] plays.
pub const PULSAR_KINDS: u64 = 6;

/// Plays a random history of Pulsar's server: on one node that restarts, or on three with the faults of [`play`].
#[must_use]
pub fn play_pulsar(setting: Setting) -> Outcome {
    let steps: fn(&mut Site) = match setting.seed % PULSAR_KINDS {
        0 => |site| pulsar::play_restarts(site, pulsar::KEPT),
        1 => |site| pulsar::play_restarts(site, pulsar::TRIMMED),
        2 => |site| pulsar::play_restarts(site, pulsar::COMPACTED),
        3 => |site| pulsar::play_failovers(site, pulsar::KEPT),
        4 => |site| pulsar::play_failovers(site, pulsar::TRIMMED),
        _ => |site| pulsar::play_failovers(site, pulsar::COMPACTED),
    };
    play_steps(setting, steps)
}

/// The remainder of a seed by this decides which kind of history [`play_moves`] plays.
pub const MOVE_KINDS: u64 = 6;

/// Plays a random history in which partitions move: one of [`play`], of coordinators, or of Pulsar on three nodes. With odd
/// seeds the nodes also balance, and close and retire shards.
#[must_use]
pub fn play_moves(setting: Setting) -> Outcome {
    let steps: fn(&mut Site) = match setting.seed % MOVE_KINDS {
        0 | 1 => storm::play,
        2 | 3 => coordinate_in_storm,
        _ => |site| {
            pulsar::play_failovers(
                site,
                one_of(&[pulsar::KEPT, pulsar::TRIMMED, pulsar::COMPACTED]),
            )
        },
    };
    play_steps(setting, move |site| {
        site.add_operators();
        if setting.seed % 2 == 1 {
            site.balance_eagerly();
        }
        steps(site);
    })
}

/// Plays a history of [`play`] or of coordinators in which the journals regroup, beside moves or damaged files.
pub(crate) fn play_regrouping(setting: Setting) -> Outcome {
    play_steps(setting, move |site| {
        site.shared.regroups = true;
        match setting.seed / 2 % 4 {
            0 => storm::play(site),
            1 => coordinate_in_storm(site),
            2 => coordinate_on_damage(site),
            _ => {
                site.add_operators();
                storm::play(site);
            }
        }
    })
}

/// Plays the history of so many nodes in three racks: they form, balance, and lose a rack.
#[must_use]
pub fn play_racks(setting: Setting, nodes: u32) -> Outcome {
    play_steps(setting, move |site| racks::play(site, nodes))
}

/// Plays so many nodes that are idle and then lose one. Prints what a node costs.
#[must_use]
pub fn play_idle(setting: Setting, nodes: u32) -> Outcome {
    play_steps(setting, move |site| idle::play(site, nodes))
}

/// Plays `steps`, ends all faults, and checks that every shard is served with all that was promised.
fn play_steps(setting: Setting, steps: impl FnOnce(&mut Site) + Send + 'static) -> Outcome {
    run(setting, move |tally| {
        let mut site = Site::new(tally);
        steps(&mut site);
        site.heal_and_check();
    })
}
