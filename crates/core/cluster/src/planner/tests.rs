//! The planner against clusters that are made up, whose partitions move as it says.

use thetis_types::clock::{Entropy, SeededEntropy};

use super::*;

const MIB: u64 = 1 << 20;
const LOAD: Steps = Steps { disks: false, load: true, counts: false };
const COUNTS: Steps = Steps { disks: false, load: false, counts: true };
const DISKS: Steps = Steps { disks: true, load: false, counts: false };

/// Node `n` leads shard `n`, and its partitions have the loads of the `n`th list, counted from 1.
fn cluster(loads: &[Vec<u64>]) -> Picture {
    let mut picture = Picture { load_min: MIB, ..Picture::default() };
    for (node, loads) in (1..).zip(loads) {
        add_node(&mut picture);
        for &load in loads {
            let stream = StreamId(picture.partitions.len() as u64);
            picture.partitions.push(PartitionPicture {
                stream,
                topic: 0,
                shard: ShardId(node),
                node,
                load,
                bytes: 0,
                earlier: Vec::new(),
                is_coordinator: false,
                is_pinned: false,
                is_resting: false,
            });
        }
    }
    total(&mut picture);
    picture
}

fn mib(loads: &[&[u64]]) -> Picture {
    cluster(&Vec::from_iter(loads.iter().map(|it| it.iter().map(|load| load * MIB).collect())))
}

fn add_node(picture: &mut Picture) {
    let node = picture.nodes.keys().last().map_or(1, |last| last + 1);
    picture.nodes.insert(node, NodePicture { target: Some(ShardId(node)), ..Default::default() });
    picture
        .shards
        .insert(ShardId(node), ShardPicture { replicas: vec![node], ..Default::default() });
}

fn set_purpose(picture: &mut Picture, node: u32, purpose: Purpose) {
    picture.shards.get_mut(&ShardId(node)).unwrap().purpose = purpose;
    picture.nodes.get_mut(&node).unwrap().target = None;
}

fn total(picture: &mut Picture) {
    picture.nodes.values_mut().for_each(|node| (node.load, node.partitions) = (0, 0));
    for partition in &picture.partitions {
        let node = picture.nodes.get_mut(&partition.node).unwrap();
        node.load += partition.load;
        node.partitions += 1;
    }
}

/// Plans, and makes the moves.
fn step(picture: &mut Picture, steps: Steps) -> Vec<PlannedMove> {
    let moves = plan(picture, steps);
    for moved in &moves {
        let partition = &mut picture.partitions[usize::try_from(moved.stream.0).unwrap()];
        assert_eq!(partition.node, moved.from);
        (partition.node, partition.shard) = (moved.to, moved.shard);
    }
    total(picture);
    moves
}

/// The highest load as a percentage of the mean, among the nodes that take partitions.
fn peak(picture: &Picture) -> u64 {
    let loads = || picture.nodes.values().filter(|it| it.target.is_some()).map(|it| it.load);
    percent(loads().max().unwrap(), loads().sum::<u64>() / loads().count() as u64)
}

fn counts(picture: &Picture) -> Vec<usize> {
    picture.nodes.values().map(|node| node.partitions).collect()
}

/// Partitions on `nodes` nodes at random, whose loads fall as 1 / (rank + `flatness`).
fn skewed(seed: u64, nodes: usize, partitions: u64, flatness: u64) -> Picture {
    let entropy = SeededEntropy::new(seed);
    let mut loads = vec![Vec::new(); nodes];
    for rank in 0..partitions {
        let node = usize::try_from(entropy.next_u64() % nodes as u64).unwrap();
        loads[node].push(1_000 * MIB / (rank + flatness));
    }
    cluster(&loads)
}

/// Two rounds must do, and then measurements that are off by up to 5 % must move nothing.
fn assert_settles(picture: &mut Picture, seed: u64) {
    step(picture, LOAD);
    step(picture, LOAD);
    assert!(peak(picture) <= 125, "seed {seed}: {} %", peak(picture));
    let entropy = SeededEntropy::new(seed);
    let mut moved = 0;
    for _ in 0..20 {
        let mut measured = picture.clone();
        for partition in &mut measured.partitions {
            partition.load = share(partition.load, 95 + entropy.next_u64() % 11);
        }
        total(&mut measured);
        if peak(picture) <= 114 {
            moved += plan(&measured, LOAD).len();
        }
    }
    assert_eq!(moved, 0, "seed {seed}");
}

#[test]
fn three_nodes_grow_to_five_and_shrink_to_three() {
    for seed in 0..100 {
        let mut picture = skewed(seed, 3, 30, 4);
        assert_settles(&mut picture, seed);
        add_node(&mut picture);
        add_node(&mut picture);
        assert_settles(&mut picture, seed);
        set_purpose(&mut picture, 1, Purpose::Closed);
        set_purpose(&mut picture, 4, Purpose::Closed);
        step(&mut picture, Steps::default());
        assert_eq!([picture.nodes[&1].partitions, picture.nodes[&4].partitions], [0, 0]);
        assert_settles(&mut picture, seed);
    }
}

#[test]
fn a_hundred_nodes_balance_take_a_new_one_and_lose_a_rack() {
    let mut picture = skewed(1, 99, 3_000, 50);
    assert!(peak(&picture) > 150);
    assert_settles(&mut picture, 1);

    // The mean falls by 1 %, which overloads no node.
    add_node(&mut picture);
    assert!(picture.uneven_nodes().contains(&100));
    step(&mut picture, LOAD);
    assert_eq!(picture.uneven_nodes(), [].into());

    // The shards of every third node go to one neighbor each.
    for partition in picture.partitions.iter_mut().filter(|it| it.node % 3 == 0) {
        partition.node -= 1;
    }
    picture.nodes.retain(|node, _| node % 3 != 0);
    total(&mut picture);
    assert!(peak(&picture) > 125);
    assert_settles(&mut picture, 1);
}

#[test]
fn little_load_and_a_small_difference_move_nothing() {
    let idle = cluster(&[vec![MIB / 4; 3], vec![], vec![]]);
    let close = mib(&[&[1; 23], &[1; 20], &[1; 17]]);
    for picture in [idle, close] {
        assert_eq!(picture.uneven_nodes(), [].into());
        assert_eq!(plan(&picture, LOAD), []);
    }
}

#[test]
fn a_partition_that_is_too_large_for_any_node_gets_one_to_itself() {
    let mut picture = mib(&[&[100, 5, 5], &[5, 5], &[5, 5]]);
    assert_eq!(step(&mut picture, LOAD).len(), 2);
    assert_eq!(counts(&picture), [1, 3, 3]);
    assert_eq!(step(&mut picture, LOAD), []);
    // Next to it, partitions with almost no load are not worth a move.
    assert_eq!(plan(&cluster(&[vec![100 * MIB, 100, 100], vec![MIB], vec![MIB]]), LOAD), []);
}

#[test]
fn large_partitions_are_exchanged_for_small_ones() {
    let mut picture = mib(&[&[65, 65], &[5; 17], &[5; 17]]);
    let moves = step(&mut picture, LOAD);
    assert!(moves.iter().any(|moved| moved.reason == Reason::Exchange));
    assert!(peak(&picture) <= 105, "{}", peak(&picture));
}

#[test]
fn pinned_and_resting_partitions_stay_and_coordinators_go_last() {
    let mut picture = mib(&[&[10, 10, 10, 10], &[20]]);
    picture.partitions[0].is_pinned = true;
    picture.partitions[1].is_resting = true;
    picture.partitions[2].is_coordinator = true;
    let moved =
        |picture: &Picture| Vec::from_iter(plan(picture, LOAD).iter().map(|it| it.stream.0));
    assert_eq!(moved(&picture), [3]);
    assert_eq!(plan(&picture, LOAD)[0].reason, Reason::Load { node: 1, percent: 133 });
    picture.partitions[3].is_pinned = true;
    assert_eq!(moved(&picture), [2]);
    picture.partitions[2].is_pinned = true;
    assert_eq!(moved(&picture), [0; 0]);
}

#[test]
fn a_closed_shard_is_emptied_by_load_and_then_by_count() {
    let mut picture = mib(&[&[8, 0, 0, 0, 0, 0], &[9], &[1, 0]]);
    picture.partitions[0].is_pinned = true;
    picture.partitions[1].is_resting = true;
    set_purpose(&mut picture, 1, Purpose::Closed);
    let moves = step(&mut picture, Steps::default());
    assert_eq!((moves[0].to, moves[0].reason), (3, Reason::Closed(ShardId(1))));
    assert_eq!(counts(&picture), [0, 5, 4]);
}

#[test]
fn the_partitions_of_a_full_shard_stay_on_their_node_and_leave_their_records() {
    let mut picture = mib(&[&[1, 1, 1], &[]]);
    picture.partitions[1].is_pinned = true;
    picture.partitions[2].earlier = vec![ShardId(7); EARLIER_PARTS_MAX];
    set_purpose(&mut picture, 1, Purpose::Full);
    picture.nodes.get_mut(&1).unwrap().target = Some(ShardId(9));
    let (stream, shard, reason) = (StreamId(0), ShardId(9), Reason::Full(ShardId(1)));
    let moved = PlannedMove { stream, from: 1, to: 1, shard, drains: false, reason };
    assert_eq!(plan(&picture, LOAD), [moved]);
}

#[test]
fn idle_partitions_are_evened_out_for_each_topic_and_in_all() {
    // A topic of 12 partitions, one of 50 for coordinators, and 10 of one.
    let mut picture = cluster(&[vec![0; 72], vec![], vec![], vec![]]);
    for (index, partition) in picture.partitions.iter_mut().enumerate() {
        partition.is_coordinator = (12..62).contains(&index);
        partition.topic = if index < 62 { usize::from(index >= 12) } else { index };
    }
    assert_eq!(plan(&picture, LOAD), []);
    assert_eq!(step(&mut picture, COUNTS).len(), 54);
    assert_eq!(counts(&picture), [18; 4]);
    for node in 1..=4 {
        let of = |topic| {
            picture.partitions.iter().filter(move |it| (it.topic, it.node) == (topic, node))
        };
        assert_eq!(of(0).count(), 3);
        assert!((12..=13).contains(&of(1).count()));
    }
    assert_eq!(step(&mut picture, COUNTS), []);
}

#[test]
fn counts_leave_busy_partitions_alone() {
    assert_eq!(plan(&mib(&[&[2, 2, 2, 2], &[8]]), COUNTS), []);
}

/// Five nodes with disks of 100 bytes; shard `n` has replicas on node `n` and the next two.
fn with_disks(used: [u64; 5]) -> Picture {
    let mut picture = mib(&[&[0, 0], &[0], &[0], &[], &[]]);
    for (node, used_bytes) in (1..).zip(used) {
        picture.nodes.get_mut(&node).unwrap().disk = Some(DiskUse { used_bytes, total_bytes: 100 });
        let replicas = (0..3).map(|next| (node + next - 1) % 5 + 1).collect();
        picture.shards.get_mut(&ShardId(node)).unwrap().replicas = replicas;
    }
    (0..).zip([4, 12, 30, 30]).for_each(|(index, bytes)| picture.partitions[index].bytes = bytes);
    picture
}

#[test]
fn a_full_disk_is_drained_to_shards_with_room_on_all_replicas() {
    let (shard, reason) = (ShardId(3), Reason::Disk { node: 1, percent: 85 });
    let moved = PlannedMove { stream: StreamId(1), from: 1, to: 3, shard, drains: true, reason };
    assert_eq!(plan(&with_disks([85, 65, 20, 20, 20]), DISKS), [moved]);
    assert_eq!(plan(&with_disks([80, 20, 20, 20, 20]), DISKS), []);
    // Nodes that share one disk can do nothing for each other.
    assert_eq!(plan(&with_disks([90; 5]), DISKS), []);

    // It has left the node before, without its records.
    let mut picture = with_disks([85, 65, 20, 20, 20]);
    picture.partitions[3].earlier = vec![ShardId(1)];
    assert_eq!(plan(&picture, DISKS), [PlannedMove { stream: StreamId(3), from: 3, ..moved }]);
}
