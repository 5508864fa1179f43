//! Topics here whose topic at the source is gone, or has a successor. The source's ACLs on those names are about other records
//! now, so they must not open these. Where a name without ACLs is open, the same holds for the tables of deleted topics.

use std::collections::BTreeSet;

use thetis_access::{Pattern, Permission, Resource, Rule, Rules};

use crate::fault::Fault;
use crate::here::Here;
use crate::source::Listing;

pub(super) struct OrphanedTopics {
    /// Each name, and whether its topic was switched, so that its users are this cluster's.
    topics: Vec<(String, bool)>,
}

impl OrphanedTopics {
    pub(super) fn of(here: &Here, link: &str, source: &Listing) -> Result<OrphanedTopics, Fault> {
        let copies = here.copies(link);
        let copies = copies.iter().filter(|it| source.source_of(it).is_none());
        let mut topics = Vec::from_iter(copies.map(|it| (it.name.clone(), false)));
        for (name, switch, _) in here.records.switches(link).decided() {
            let is_here = here.catalog.get(name).is_some_and(|it| it.id == switch.topic_id);
            if is_here && source.same(name, &switch.source_id).is_none() {
                topics.push((name.to_owned(), true));
            }
        }
        if here.access.state().rules.allows_without() {
            let mut tables = here.catalog.tables.topics_with_tables()?;
            tables.retain(|it| here.catalog.get(it).is_none() && !source.topics.contains_key(it));
            topics.extend(tables.into_iter().map(|it| (it, false)));
        }
        Ok(OrphanedTopics { topics })
    }

    fn covered_by(&self, rule: &Rule) -> impl Iterator<Item = &(String, bool)> {
        self.topics.iter().filter(|it| rule.resource == Resource::Topic && rule.covers(&it.0))
    }

    /// Narrows each new ALLOW that covers an orphan to the other `topics` of the link.
    pub(super) fn keep_closed(
        &self,
        wanted: &mut BTreeSet<Rule>,
        ours: &Rules,
        topics: &BTreeSet<String>,
    ) {
        let opens = |it: &Rule| {
            it.permission == Permission::Allow
                && !ours.contains(it)
                && self.covered_by(it).next().is_some()
        };
        for rule in Vec::from_iter(wanted.extract_if(.., opens)) {
            let names = topics.iter().filter(|it| rule.covers(it));
            let parts = names.map(|it| Rule {
                pattern: Pattern::Literal,
                name: it.clone(),
                ..rule.clone()
            });
            wanted.extend(parts.filter(|it| !opens(it)));
        }
    }

    /// The orphans that everybody could use without the `removed` rules, each with one of those.
    pub(super) fn opened_by<'a>(
        &'a self,
        removed: &'a BTreeSet<&Rule>,
        ours: &'a Rules,
    ) -> impl Iterator<Item = (&'a str, &'a Rule)> {
        self.topics.iter().filter(|_| ours.allows_without()).filter_map(|(name, _)| {
            let about = || ours.about(Resource::Topic, name);
            let rule = about().min().filter(|_| about().all(|it| removed.contains(it)))?;
            Some((name.as_str(), rule))
        })
    }

    /// Whether a rule stays although the source has removed it. Removing an ALLOW could lock out the users of a switched topic,
    /// or open a topic that then has no ACL.
    pub(super) fn keeps(&self, rule: &Rule, ours: &Rules) -> bool {
        self.covered_by(rule).any(|(name, is_switched)| match rule.permission {
            Permission::Deny => true,
            Permission::Allow => rule.name == *name && (*is_switched || ours.allows_without()),
        })
    }
}
