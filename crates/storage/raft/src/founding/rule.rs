//! Decides from the responses of its seeds whether a node joins a cluster, founds one, or waits. Pure.
//!
//! A node founds a cluster only if, in one round of inquiries, every seed has responded, has no cluster, and names this
//! node as its choice. So a seed that is a member prevents a second cluster, whether it runs or not.
//!
//! Two nodes that are among each other's seeds cannot both found one. The founder is among its own seeds, so it has
//! published itself as its choice before its last round, and it never changes that choice afterwards. Of two such
//! rounds, the later one would see the other node choose itself.

use std::collections::BTreeSet;
use std::io;

use thetis_net::peer::Refusal;
use thetis_net::tls::NodeFault;
use thetis_types::set_of;

use super::FormingError;
use crate::frame::Verdict;
use crate::frame::inquiry::{Seed, Standing, Unformed};
use crate::types::ClusterId;

/// The address of a seed, and what it said.
pub(super) type Response = (String, io::Result<Seed>);

/// What a node does after a round of inquiries.
#[derive(Debug)]
pub(super) enum Step {
    /// The cluster, and the seeds that are its members.
    Join(ClusterId, Vec<String>),
    Found,
    /// It publishes `choice`, and asks again.
    Wait {
        choice: u64,
        what: String,
    },
    Fail(FormingError),
}

fn wait(what: String) -> Step {
    Step::Wait { choice: 0, what }
}

/// `me` is what this node published when the round began.
pub(super) fn next_step(me: Unformed, responses: &[Response]) -> Step {
    if let Some(step) = join(responses).or_else(|| without_response(me, responses)) {
        return step;
    }
    let seeds: Vec<(&String, Unformed)> = responses
        .iter()
        .filter_map(|(address, response)| match response {
            Ok(Seed::Unformed(seed)) => Some((address, *seed)),
            _ => None,
        })
        .collect();
    let is_seed = seeds.iter().any(|(_, seed)| seed.token == me.token);
    if is_seed && me.standing == Standing::KnowsCluster {
        return Step::Fail(FormingError::EarlierCluster);
    }
    let other = |standing| {
        seeds.iter().find(|(_, seed)| seed.token != me.token && seed.standing == standing)
    };
    if let Some((address, _)) = other(Standing::KnowsCluster) {
        return wait(format!("a member of the earlier cluster that the seed {address} knows of"));
    }
    if let (Standing::HasData, Some((address, _))) = (me.standing, other(Standing::HasData)) {
        return Step::Fail(FormingError::TwoWithData { seed: (*address).clone() });
    }
    let best = seeds.iter().min_by_key(|(_, seed)| (seed.standing, seed.token));
    let Some((address, founder)) = best.filter(|(_, seed)| seed.standing <= Standing::Empty) else {
        return match seeds.iter().all(|(_, seed)| seed.token == me.token) {
            true => Step::Fail(FormingError::NoFounder),
            false => wait("a seed that may create the cluster; none of them may".to_owned()),
        };
    };
    let choice = founder.token;
    if choice != me.token {
        return Step::Wait { choice, what: format!("the seed {address} to create the cluster") };
    }
    let undecided = seeds.iter().find(|(_, seed)| seed.choice != choice);
    match undecided {
        None if me.choice == choice => Step::Found,
        _ => {
            let address = undecided.map_or(*address, |(address, _)| *address);
            let what = format!("the seed {address} to agree that this node creates the cluster");
            Step::Wait { choice, what }
        }
    }
}

/// The step if some seed is a member.
fn join(responses: &[Response]) -> Option<Step> {
    let members: Vec<(&String, ClusterId)> = responses
        .iter()
        .filter_map(|(address, response)| match response {
            Ok(Seed::Member(cluster)) => Some((address, *cluster)),
            _ => None,
        })
        .collect();
    let (first, cluster) = *members.first()?;
    Some(match members.iter().find(|(_, other)| *other != cluster) {
        Some((second, _)) => wait(format!(
            "one of the seeds {first} and {second} to be stopped: they belong to different clusters"
        )),
        None => Step::Join(cluster, members.iter().map(|(it, _)| (*it).clone()).collect()),
    })
}

/// The step if some seed has not responded.
fn without_response(me: Unformed, responses: &[Response]) -> Option<Step> {
    let failed = responses.iter().filter_map(|(address, it)| Some((address, it.as_ref().err()?)));
    let failed: BTreeSet<String> =
        set_of(failed.map(|(address, error)| format!("{address} ({error})")));
    if failed.is_empty() {
        return None;
    }
    let failed = Vec::from_iter(failed).join(", ");
    // While one other seed may still accept this node, the mistake may be that of the refusing ones.
    let is_refused_by_all = responses.iter().all(|(_, response)| match response {
        Ok(Seed::Unformed(seed)) => seed.token == me.token,
        Ok(Seed::Member(_)) => false,
        Err(error) => is_refusal(error),
    });
    Some(match is_refused_by_all {
        true => Step::Fail(FormingError::Refused { seeds: failed }),
        false => wait(format!("seeds that do not respond: {failed}")),
    })
}

/// Whether a node is there, and only a change of settings would make the two agree. Without TLS, a connection that
/// just ends is no refusal: proxies do that until the node behind them runs.
fn is_refusal(error: &io::Error) -> bool {
    let Some(cause) = error.get_ref() else { return false };
    cause.downcast_ref::<Refusal>().is_some_and(|it| *it != Refusal::Unavailable)
        || cause.is::<NodeFault>()
        || cause.is::<Verdict>()
}

#[cfg(test)]
mod tests {
    use super::*;
    use Standing::{Empty, HasData, KnowsCluster, OnlyJoins};

    fn node(standing: Standing, token: u64, choice: u64) -> Unformed {
        Unformed { standing, token, choice }
    }

    /// The step of `me`, which is the seed `0`; the others are `1` and so on.
    fn step(me: Unformed, others: Vec<io::Result<Seed>>) -> String {
        let all = std::iter::once(Ok(Seed::Unformed(me))).chain(others);
        let responses = Vec::from_iter(all.enumerate().map(|(at, it)| (at.to_string(), it)));
        match next_step(me, &responses) {
            Step::Wait { choice, .. } => format!("chooses {choice}"),
            Step::Fail(error) => error.to_string(),
            other => format!("{other:?}"),
        }
    }

    fn unformed(standing: Standing, token: u64, choice: u64) -> io::Result<Seed> {
        Ok(Seed::Unformed(node(standing, token, choice)))
    }

    fn down() -> io::Result<Seed> {
        Err(io::ErrorKind::ConnectionRefused.into())
    }

    #[test]
    fn only_the_choice_of_every_seed_founds() {
        let me = node(Empty, 1, 1);
        assert_eq!(step(me, vec![unformed(Empty, 2, 1), unformed(OnlyJoins, 3, 1)]), "Found");
        assert_eq!(step(me, vec![unformed(Empty, 2, 1), down()]), "chooses 0");
        // It has other seeds, or none.
        assert_eq!(step(me, vec![unformed(Empty, 2, 2)]), "chooses 1");
        assert_eq!(step(node(Empty, 1, 0), vec![unformed(Empty, 2, 1)]), "chooses 1");
        assert_eq!(step(me, vec![unformed(HasData, 2, 1)]), "chooses 2");
        assert_eq!(step(me, vec![unformed(KnowsCluster, 2, 0)]), "chooses 0");
        assert!(step(node(KnowsCluster, 1, 1), vec![]).contains("earlier cluster"));
        assert!(step(node(OnlyJoins, 1, 1), vec![]).contains("may not create"));
        assert!(step(node(HasData, 1, 1), vec![unformed(HasData, 2, 1)]).contains("both"));
    }

    #[test]
    fn a_member_is_joined_unless_another_seed_has_another_cluster() {
        let me = node(KnowsCluster, 1, 0);
        let member = |cluster| Ok(Seed::Member(ClusterId(cluster)));
        assert!(step(me, vec![down(), member(7)]).ends_with("07, [\"2\"])"));
        assert_eq!(step(me, vec![member(7), member(8)]), "chooses 0");
    }

    #[test]
    fn a_node_gives_up_only_if_all_other_seeds_refuse_it() {
        let me = node(Empty, 1, 0);
        let refuses = || Err(Refusal::WrongSecret.into());
        assert!(step(me, vec![refuses(), refuses()]).contains("different secrets"));
        assert_eq!(step(me, vec![refuses(), down()]), "chooses 0");
        assert_eq!(step(me, vec![refuses(), unformed(Empty, 2, 0)]), "chooses 0");
        assert_eq!(step(me, vec![Err(Refusal::Unavailable.into())]), "chooses 0");
    }
}
