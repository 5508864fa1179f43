//! The names of the readers of a cluster in order, without their positions. A page by name then asks only for its own readers.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher as _;

use serde::{Deserialize, Serialize};
use thetis_report::{Query, ReaderKind, Report};
use thetis_types::clock::FixedHasher;
use thetis_types::set_of;

use super::ReaderName;
use super::survey::may_see;
use crate::Backend;
use crate::api::{Call, Error, First, Listed, Request};

/// The kinds that are wanted, and how many readers from the beginning.
type Wanted = (Vec<ReaderKind>, usize);

pub(super) const NAMES: Call<Wanted, Names> = Call::new("readers.names", names_here);

/// The readers of one node.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Names {
    first: BTreeSet<ReaderName>,
    /// How many groups it has, and a hash of each other reader: several nodes may have parts of these. Only if not all are wanted.
    groups: usize,
    others: Vec<u64>,
}

fn names_here(backend: &Backend, (kinds, needed): Wanted) -> Result<Names, Error> {
    let (mut first, mut names) = (First::new(needed), Names::default());
    let mut note = |kind, name: &str, topic: Option<&str>| {
        if !kinds.contains(&kind) {
            return;
        }
        let id = (name, kind, topic);
        first.offer(
            |last: &ReaderName| id < (&last.name, last.kind, last.topic.as_deref()),
            || ReaderName { name: name.to_owned(), kind, topic: topic.map(str::to_owned) },
        );
        match topic.filter(|_| needed < usize::MAX) {
            Some(topic) => names.others.push(FixedHasher::default().hash_one((name, topic))),
            None => names.groups += 1,
        }
    };
    backend.sources.all().iter().try_for_each(|source| source.name_local(&mut note))?;
    Ok(Names { first: first.items, ..names })
}

/// At least the first `needed` of the readers that the user may see and whose names contain `search`, which is in lower case.
/// `None` if a node of an earlier release must be asked for all that it knows.
pub(super) fn list(
    request: &Request,
    kinds: &[ReaderKind],
    search: &str,
    needed: usize,
) -> Option<Listed<ReaderName>> {
    let backend = &request.backend;
    let needed = if search.is_empty() && request.caller.is_free() { needed } else { usize::MAX };
    let replies = NAMES.on_all(backend, &(kinds.to_vec(), needed));
    if replies.has_older {
        return None;
    }
    let mut all = Names::default();
    for (_, mut names) in replies.answered {
        all.first.append(&mut names.first);
        all.groups += names.groups;
        all.others.append(&mut names.others);
    }
    let (query, mut stored) =
        (Query { kinds: kinds.to_vec(), ..Query::default() }, Report::default());
    // If metadata fails, so does the survey of the page, which says why.
    let _ = backend.sources.text.report_stored(&query, &mut stored);
    all.others.sort_unstable();
    all.others.dedup();
    let total = all.groups + all.others.len() + stored.readers.len();
    all.first.extend(stored.readers.iter().map(ReaderName::of));
    if needed < usize::MAX {
        let items = all.first.into_iter().take(needed).collect();
        return Some(Listed { items, total, unanswered: replies.unanswered });
    }
    let is_wanted =
        |id: &ReaderName| id.name.to_lowercase().contains(search) && may_see(&request.caller, id);
    Some(Listed::whole(all.first.into_iter().filter(is_wanted).collect(), replies.unanswered))
}

/// The query for these readers.
pub(super) fn query(ids: &[ReaderName]) -> Query {
    let mut only = BTreeMap::<_, BTreeSet<_>>::new();
    for id in ids {
        only.entry(id.topic.clone().unwrap_or_default()).or_default().insert(id.name.clone());
    }
    let kinds = set_of(ids.iter().map(|id| id.kind)).into_iter().collect();
    Query { kinds, only: Some(only), transactions: true, ..Query::default() }
}
