//! Decides which nodes vote on metadata: none that is decommissioned, and in as many racks as there are. Otherwise the first
//! five nodes would keep their votes, and three of them may stand in one rack.

use std::cmp::Reverse;

/// Members that vote. More would make each change slower and no node safer.
pub const VOTERS_MAX: usize = 5;

/// A node, with or without a vote.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Member<'a> {
    pub(crate) node: u32,
    pub(crate) rack: Option<&'a str>,
    pub(crate) votes: bool,
    pub(crate) is_alive: bool,
    pub(crate) is_leaving: bool,
}

/// The next node that should get a vote (true) or give it up (false). A vote is given before another is taken.
pub(crate) fn next_change(members: &[Member<'_>]) -> Option<(u32, bool)> {
    let voters = || members.iter().filter(|it| it.votes);
    let staying = || voters().filter(|it| !it.is_leaving);
    // With a voter away, a change may leave too few for a quorum. Operators decide then.
    if staying().any(|it| !it.is_alive) || voters().next().is_none() {
        return None;
    }
    let in_rack = |member: &Member<'_>| staying().filter(|it| it.rack == member.rack).count();
    let candidates = members.iter().filter(|it| !it.votes && it.is_alive && !it.is_leaving);
    let best = candidates.min_by_key(|it| (in_rack(it), it.node));
    let worst = staying().min_by_key(|it| Reverse((in_rack(it), it.node)));
    let count = staying().count();
    let leaving = voters().filter(|it| it.is_leaving).min_by_key(|it| it.is_alive);
    match (best, worst, leaving) {
        (Some(best), ..) if count < VOTERS_MAX => Some((best.node, true)),
        (_, Some(_), Some(leaving)) => Some((leaving.node, false)),
        (_, Some(worst), _) if count > VOTERS_MAX => Some((worst.node, false)),
        (Some(best), Some(worst), _) if in_rack(best) + 1 < in_rack(worst) => {
            Some((best.node, true))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node for each letter, in the rack of that name; the first five vote.
    fn members(racks: &'static str) -> Vec<Member<'static>> {
        let member = |(node, at): (u32, usize)| Member {
            node,
            rack: Some(&racks[at..=at]),
            votes: at < VOTERS_MAX,
            is_alive: true,
            is_leaving: false,
        };
        (1..).zip(0..racks.len()).map(member).collect()
    }

    fn settle(mut members: Vec<Member<'static>>) -> Vec<u32> {
        for _ in 0..20 {
            let Some((node, votes)) = next_change(&members) else {
                return members.iter().filter(|it| it.votes).map(|it| it.node).collect();
            };
            members[node as usize - 1].votes = votes;
        }
        panic!("the votes do not settle: {members:?}");
    }

    #[test]
    fn no_rack_of_three_has_a_majority() {
        assert_eq!(settle(members("aaabbbccc")), [1, 2, 4, 5, 7]);
        assert_eq!(settle(members("aaaaabc")), [1, 2, 3, 6, 7]);
        assert_eq!(settle(members("abcabcabc")), [1, 2, 3, 4, 5]);
        assert_eq!(settle(members("aaaaaaa")), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn decommissioned_nodes_pass_their_votes_on() {
        let mut all = members("aaaaaa");
        all[..3].iter_mut().for_each(|member| member.is_leaving = true);
        assert_eq!(next_change(&all), Some((6, true)));
        assert_eq!(settle(all), [4, 5, 6]);
    }

    #[test]
    fn nothing_changes_while_a_voter_is_away_or_the_metadata_is_external() {
        let mut all = members("aaabbbccc");
        all[0].is_alive = false;
        assert_eq!(next_change(&all), None);
        all.iter_mut().for_each(|member| member.votes = false);
        assert_eq!(next_change(&all), None);
    }
}
