//! Founding a cluster and joining one.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use thetis_raft::{Forming, FormingError, Member, Options, Standing};
use thetis_types::testing::eventually;

use crate::rig::{World, cluster, directory, listener, options};

/// For a founder that listens only briefly.
fn quick() -> Options {
    Options { silence: Duration::from_millis(200), ..options(listener()) }
}

/// Starts nodes at once, each with its standing and the positions of its seeds. Returns which of them founded.
fn founders(nodes: &[(Standing, &[usize])]) -> Vec<usize> {
    let all = Vec::from_iter(nodes.iter().map(|_| quick()));
    let addresses = Vec::from_iter(all.iter().map(|it| it.address.clone()));
    let start = |options: Options, (standing, seeds): &(Standing, &[usize])| {
        let seeds = Vec::from_iter(seeds.iter().map(|at| addresses[*at].clone()));
        let directory = directory();
        let forming = Forming::decide(&options, &seeds, *standing, &|_| true).unwrap();
        // With the short silence, a busy machine would have one election after the other.
        let options = Options { silence: World::default().silence, ..options };
        let member = match forming.clone() {
            Forming::Found => Member::found(directory.path(), options),
            Forming::Join { cluster, members } => {
                Member::enter(directory.path(), options, cluster, members)
            }
        };
        (forming, member.unwrap(), directory)
    };
    let started = thread::scope(|scope| {
        let each = all.into_iter().zip(nodes);
        let threads = Vec::from_iter(each.map(|(it, node)| scope.spawn(move || start(it, node))));
        Vec::from_iter(threads.into_iter().map(|thread| thread.join().unwrap()))
    });
    let cluster = started[0].1.status().cluster;
    assert!(started.iter().all(|(_, member, _)| member.status().cluster == cluster));
    Vec::from_iter((0..nodes.len()).filter(|at| started[*at].0 == Forming::Found))
}

#[test]
fn one_node_founds_whatever_the_lists_of_seeds() {
    use Standing::{Empty, HasData};
    assert_eq!(founders(&[(Empty, &[0, 1, 2]), (Empty, &[2, 1, 0]), (Empty, &[1, 2, 0])]).len(), 1);
    assert_eq!(founders(&[(Empty, &[0, 1]), (HasData, &[0, 1])]), [1]);
    assert_eq!(founders(&[(Empty, &[]), (Empty, &[0, 1, 2]), (Empty, &[0, 1, 2])]), [0]);
    assert_eq!(founders(&[(Empty, &[0, 1, 2]), (Empty, &[0]), (Empty, &[0])]), [0]);
}

#[test]
fn a_seed_whose_name_does_not_resolve_is_waited_for() {
    let options = quick();
    // Too long for a label, so no name server is asked.
    let seeds = [options.address.clone(), format!("{}:1", "x".repeat(64))];
    let rounds = AtomicUsize::new(0);
    let keep_waiting = |what: &str| {
        assert!(what.contains(&seeds[1]), "{what}");
        rounds.fetch_add(1, Ordering::Relaxed) < 4
    };
    let ended = Forming::decide(&options, &seeds, Standing::Empty, &keep_waiting);
    assert!(matches!(ended, Err(FormingError::Ended)), "{ended:?}");
}

#[test]
fn a_node_that_members_call_founds_nothing() {
    let mut nodes = cluster(2, &World::default());
    nodes[0].stop();
    let listener = eventually("the address", || std::net::TcpListener::bind(nodes[0].address).ok());
    let options = Options { silence: Duration::from_secs(60), ..options(listener) };
    let refused = Forming::decide(&options, &[], Standing::Empty, &|_| true);
    assert!(matches!(refused, Err(FormingError::EarlierCluster)), "{refused:?}");
}
