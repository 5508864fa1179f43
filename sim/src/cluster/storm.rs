//! A history of random faults under load. Each seed takes some kinds of faults only, so that rare ones meet. Half of them
//! strike right after a step of a takeover, of a hand-over, of a change of replicas or of a move.

use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_catalog::{places_key, shard_key};
use thetis_journal::sim::{Call, Fault};
use thetis_meta::faults::FaultRates;
use thetis_meta::{Key, MetaStore as _};
use thetis_types::{ShardId, schedule, thread};

use super::machine::End;
use super::metadata::Access;
use super::network::Way;
use super::site::{Site, records};
use crate::chance::{below, once_in, one_of, time_below};

const NODES_MAX: usize = 4;

/// Strikes a node; some faults concern a second one.
type Strike = fn(&mut Site, u32, u32);

const FAULTS: [(&str, Strike); 23] = [
    ("node: killed", |site, node, _| restart(site, node, End::Kill)),
    ("node: power cut", |site, node, _| restart(site, node, End::PowerCut)),
    ("node: stopped in order", |site, node, _| {
        site.access(node, Access::Open);
        restart(site, node, End::Stop);
    }),
    ("node: paused", |site, node, _| {
        if let Some(process) = &site.machines[&node].process {
            process.line.hold(Duration::from_millis(below(8_000)));
        }
    }),
    ("node: drained or resumed", |site, node, other| {
        let _ = site.node(other).map(|other| other.operator.drain(node, !once_in(3)));
    }),
    ("node: taken for lost", |site, node, _| site.end_lease(node)),
    ("node: added", |site, _, _| {
        if site.machines.len() < NODES_MAX {
            site.add();
        }
    }),
    ("all nodes: power cut", |site, _, _| {
        nodes(site).into_iter().for_each(|node| site.end(node, End::PowerCut));
        nodes(site).into_iter().filter(|_| !once_in(3)).for_each(|node| site.start(node));
    }),
    ("network: node cut off", |site, node, _| site.isolate(node)),
    ("network: one way cut", |site, node, other| site.shared.net.set(node, other, Way::Cut)),
    ("network: slow", |site, node, other| {
        site.link(node, other, Way::Slow(time_below(Duration::from_secs(3))));
    }),
    ("network: a call reaches the wrong node", |site, node, other| {
        site.shared.net.mislead(node, other, one_of(&nodes(site)));
    }),
    ("network: connections broken", |site, node, _| site.shared.net.reset(node)),
    ("metadata: cut off", |site, node, _| site.access(node, Access::Cut)),
    ("metadata: writes held or late", |site, node, _| {
        let kind = records(one_of(&["term", "copies", "alive"]));
        site.access(node, if once_in(2) { Access::Held(kind) } else { Access::Late(kind) });
    }),
    ("metadata: unreliable", |site, node, _| {
        if let Some(process) = &site.machines[&node].process {
            process.meta.set_rates(FaultRates {
                refuse: 50,
                lose_answer: 100,
                lose_request: 50,
                delay: 100,
            });
        }
    }),
    ("disk: flushes hang or are slow", |site, node, _| {
        let delay = one_of(&[Duration::from_millis(400), Duration::MAX, Duration::MAX]);
        site.delay_flushes(node, delay, Duration::from_millis(below(20_000)));
    }),
    ("disk: a call fails", |site, node, other| {
        let call = one_of(&[Call::Write, Call::Sync, Call::Create, Call::Rename, Call::SyncDir]);
        let fault = Fault { call, after: below(4), sticky: once_in(4) };
        site.machines[&node].disk(ShardId(other - 1)).fail(Some(fault));
    }),
    ("disk: full", |site, node, other| {
        let disk = site.machines[&node].disk(ShardId(other - 1));
        disk.set_capacity(disk.used() + below(100_000));
    }),
    ("all disks: full", super::full_disks::fill_all),
    ("clock: set", |site, _, _| site.shared.time.set_wall(one_of(&[-3_600_000, 3_600_000]))),
    ("clock: wrong at start", |site, node, _| {
        site.set_clock(node, one_of(&[-9, 9]) * super::clocks::HOUR_MS);
        restart(site, node, End::Kill);
    }),
    ("metadata: late writes arrive", |site, node, _| site.machines[&node].uplink.deliver()),
];

/// Those that a history has besides if its partitions move.
const MOVE_FAULTS: [(&str, Strike); 4] = [
    ("moves: writes held or late", |site, node, other| {
        let access = one_of(&[Access::Held, Access::Late, Access::LateOnce]);
        site.access(node, access(key_of_moves(other)));
    }),
    ("moves: no responses", |site, node, other| {
        site.access(node, Access::Deaf(key_of_moves(other)));
    }),
    ("moves: a slow read", |site, node, other| {
        let time = Duration::from_millis(below(5_000));
        site.access(node, Access::SlowOnce(key_of_moves(other), time));
    }),
    ("moves: late writes arrive", |site, _, _| {
        site.machines.values().for_each(|machine| machine.uplink.deliver());
    }),
];

/// A fourth node joins, or one of four is to go. The end of the faults takes that back.
const DECOMMISSION: (&str, Strike) = ("node: added or decommissioned", |site, node, other| {
    if site.machines.len() < NODES_MAX {
        site.add();
    } else if let Some(other) = site.node(other) {
        let _ = other.operator.decommission(node, false);
    }
});

/// Any kind of record that a move reads or writes; for stream records, those of the first shard of `node`.
fn key_of_moves(node: u32) -> Key {
    match below(6) {
        0 | 1 => places_key(),
        2 | 3 => shard_key(ShardId(node - 1)).word("stream"),
        4 => Key::of("handover"),
        _ => Key::of("topic"),
    }
}

fn nodes(site: &Site) -> Vec<u32> {
    site.machines.keys().copied().collect()
}

/// Ends a process. The next one starts at once or when faults end, perhaps on another port.
fn restart(site: &mut Site, node: u32, how: End) {
    site.end(node, how);
    site.machines.get_mut(&node).expect("it was added").port += below(2);
    if once_in(2) {
        site.start(node);
    }
}

/// A machine loses its disks: it comes back empty, or is removed and another one joins.
fn lose_disk(site: &mut Site, node: u32) {
    site.shared.tally.count("disk: lost");
    site.end(node, End::DiskLost);
    site.end_lease(node);
    let other = site.running().next().cloned();
    if once_in(2)
        && let Some(other) = other
    {
        let removed = site.machines.remove(&node).expect("it has just ended");
        // `heal` no longer reaches it, and its threads would wait for ever.
        if matches!(removed.uplink.access(), Access::Held(_)) {
            removed.uplink.set(Access::Open);
        }
        drop(removed);
        site.heal();
        while other.operator.forget(node).is_err() {
            thread::sleep(Duration::from_secs(1));
        }
        site.add();
    }
}

pub(super) fn play(site: &mut Site) {
    (0..one_of(&[1, 2, 3, 3, 3, 3, 4])).for_each(|_| site.add());
    site.make_topic();
    strike_at_random(site);
    site.check_stalls_are_named();
}

/// Has clients write, and faults strike meanwhile.
pub(super) fn strike_at_random(site: &mut Site) {
    site.shared.clients.are_writing.store(true, Ordering::Relaxed);
    let mut kinds: Vec<_> = (0..2 + below(8)).map(|_| one_of(&FAULTS)).collect();
    let operators = site.shared.operators.clone();
    if let Some(operators) = &operators {
        operators.are_working.store(true, Ordering::Relaxed);
        kinds.extend((0..1 + below(5)).map(|_| one_of(&MOVE_FAULTS)));
    }
    if site.shared.balancing.is_some() {
        kinds.extend([DECOMMISSION; 3]);
    }
    // No more than one disk is lost, of at least three: nothing else is promised.
    let disk_lost_at = (site.machines.len() >= 3).then(|| below(30));
    for step in 0..4 + below(16) {
        let (timeout, before) = (Duration::from_millis(below(3_000)), site.view().shards);
        let is_eager = once_in(2);
        if operators.is_some() && is_eager && once_in(2) {
            let watch = site.meta.watch(&key_of_moves(one_of(&nodes(site))));
            let _ = watch.expect("there are few").wait(timeout);
        } else {
            site.wait(timeout, |view| is_eager && view.shards != before);
        }
        thread::sleep(time_below(Duration::from_millis(100)));
        let (node, other) = (one_of(&nodes(site)), one_of(&nodes(site)));
        // The shard of a node that has just joined may have no other replica yet.
        let has_only_replica = || site.view().shards.values().any(|it| it.replicas == [node]);
        if disk_lost_at == Some(step) && !has_only_replica() {
            lose_disk(site, node);
        } else if once_in(4) {
            site.heal();
        } else {
            let (name, strike) = one_of(&kinds);
            schedule::note(format_args!("{name}: {node}, {other}"));
            site.shared.tally.count(name);
            strike(site, node, other);
        }
    }
    operators.inspect(|operators| operators.are_working.store(false, Ordering::Relaxed));
    site.machines.values().for_each(|machine| machine.uplink.deliver());
}
