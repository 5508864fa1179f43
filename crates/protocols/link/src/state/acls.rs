//! Copies the ACLs of the chosen topics, and those of groups and transactional ids. No ACL makes anyone an administrator here, or
//! opens a topic of this cluster's own. Where the two sides disagree, the one that allows less applies.

use std::collections::{BTreeMap, BTreeSet};

use thetis_access::{
    ANY_NAME, Change, Operation, Pattern, Permission, Resource, Rule, Rules, group_in, rule_in,
};
use thetis_kafka::wire::{
    AclCreation, DescribeAclsRequest, DescribeClientQuotasRequest, ErrorCode,
};
use thetis_meta::keyspace;
use thetis_types::{map_of, set_of};

use super::orphans::OrphanedTopics;
use super::{Purpose, Round};
use crate::baseline::{Baseline, Named, Written};
use crate::choice;
use crate::client::ClientError;
use crate::fault::Fault;
use crate::here::Here;
use crate::identity;
use crate::reconcile::{self, ABSENT, Item, Mark, Memo, Verdict};
use crate::records::{Definition, RESCUED};
use crate::remarks::{Outcome, Remarks, some_of};
use crate::remote::Remote;
use crate::source::{Listing, Source};

/// ACLs that one link copies.
const ACLS_MAX: usize = 40_000;
/// Records among which their memos are spread, so that each fits a metadata value.
const SCOPES: u64 = 16;
/// Begins a principal that is no client.
const NOBODY: &str = "AtSource:";
const PRESENT: Mark = 1;
/// In a filter: whatever it is.
const ANY: i8 = 1;
/// What applications need of the cluster.
const OF_CLUSTER: [Operation; 2] = [Operation::IdempotentWrite, Operation::Describe];

pub(crate) fn copy(round: &Round<'_>, source: &mut Source) -> Result<Outcome, Fault> {
    copy_and_count(round, source).map(|(outcome, _)| outcome)
}

/// Also returns how many ACLs the link copies.
pub(crate) fn copy_and_count(
    round: &Round<'_>,
    source: &mut Source,
) -> Result<(Outcome, usize), Fault> {
    let (here, link) = (round.here(), &round.link.name);
    let mut outcome = Outcome { notes: Vec::from_iter(note_quotas(source)), ..Outcome::default() };
    if !round.remote.definition.copies_acls {
        return Ok((outcome, 0));
    }
    let (mut baseline, old) = (round.baseline("acls")?, here.records.old_acls(link)?);
    let Some(theirs) = read(source, &mut outcome)? else {
        let note = "the source has no ACLs, but this cluster enforces its own; create them with `thetis acl add`";
        outcome.notes.extend(here.access.obeys_rules().then(|| note.to_owned()));
        return Ok((outcome, 0));
    };
    // After the ACLs: Pulsar's permissions go with their topic.
    let listing = source.list(None)?;
    let (reach, orphans) = (Reach::of(round, &listing), OrphanedTopics::of(here, link, &listing)?);
    if may_be_emptied(round, source, &baseline, &theirs)? {
        let why = "the source has neither the switched topics nor the copied ACLs, and may have lost its disks; ACLs are no longer copied";
        outcome.differences.push(why.to_owned());
        return Ok((outcome, 0));
    }
    let _writing = round.lock()?;
    catch_up(here, &baseline)?;
    let (state, mut differences) = (here.access.state(), Remarks::default());
    let mut wanted = reach.select(&theirs, &state.rules, &mut outcome, &mut differences);
    orphans.keep_closed(&mut wanted, &state.rules, &reach.topics);
    wanted.extend(reach.in_place_of_deleted(&wanted, &state.rules, &baseline));
    if wanted.len() > ACLS_MAX {
        return Err(format!(
            "the source has more than {ACLS_MAX} ACLs for this link; use --acls off"
        )
        .into());
    }
    let all = map_of(wanted.iter().chain(state.rules.iter()).map(|it| (checksum(it), it)));
    forget_absent(round, &mut baseline, &all)?;
    let is_compared = |rule: &Rule| wanted.contains(rule) || !orphans.keeps(rule, &state.rules);
    let compared = all.into_iter().filter(|it| is_compared(it.1));
    let items = Vec::from_iter(compared.map(|(checksum, rule)| {
        let (is_wanted, is_here) = (wanted.contains(rule), state.rules.contains(rule));
        let (scope, name) = ((checksum % SCOPES).to_string(), checksum.to_string());
        if is_here && old.as_ref().is_some_and(|it| it.contains(&checksum)) {
            baseline.set(&scope, &name, reconcile::written(PRESENT));
        }
        Named { scope, name, item: item(rule, is_wanted, is_here), value: (rule, is_wanted) }
    }));
    for ((rule, is_wanted), verdict) in
        baseline.reconcile(items, |due| write(round, due, &orphans))?
    {
        let is_told = match verdict {
            Verdict::Write => round.purpose != Purpose::Plan,
            _ => {
                is_wanted || (!theirs.contains(rule) && reach.concerns(rule) && !only_closes(rule))
            }
        };
        if is_told {
            differences.add(&format!("({rule})"), how_it_differs(verdict, is_wanted));
        }
    }
    if old.is_some()
        && round.writes()
        && here.catalog.view().level >= keyspace::LINK_BASELINES.level
    {
        here.records.delete_old_acls(link)?;
    }
    outcome.differences.extend(differences.sentences("ACL"));
    note_what_lacks(here, &wanted, &mut outcome);
    Ok((outcome, wanted.len()))
}

/// Gives the topics of rescued records those restrictions of their `topics` that the link has not copied.
pub(crate) fn copy_for_rescue(
    remote: &Remote,
    source: &mut Source,
    topics: &[&String],
) -> Result<(), Fault> {
    if !remote.definition.copies_acls || topics.is_empty() {
        return Ok(());
    }
    let mut theirs = read(source, &mut Outcome::default())?.unwrap_or_default();
    let state = remote.here.access.state();
    let ours = &state.rules;
    theirs.retain(|it| it.resource == Resource::Topic && !ours.contains(it));
    let mut lacking = BTreeSet::new();
    for topic in topics {
        let is_open = ours.allows_without() && ours.about(Resource::Topic, topic).next().is_none();
        let (its, name) =
            (theirs.iter().filter(|it| it.covers(topic)), format!("{topic}{RESCUED}"));
        lacking.extend(its.filter_map(|it| restriction(it, &name, is_open)));
    }
    lacking.retain(|it| !ours.contains(it));
    drop(state);
    match lacking.is_empty() {
        true => Ok(()),
        false => Ok(remote.here.access.copy(lacking.into_iter().map(Change::AddRule).collect())?),
    }
}

/// What keeps `topic` as closed as `rule` keeps its own topics. An ALLOW closes a topic that otherwise `is_open`.
fn restriction(rule: &Rule, topic: &str, is_open: bool) -> Option<Rule> {
    let principal = match rule.permission {
        Permission::Deny => rule.principal.clone(),
        Permission::Allow => is_open.then(|| nobody_like(&rule.principal))?,
    };
    Some(Rule { pattern: Pattern::Literal, name: topic.to_owned(), principal, ..rule.clone() })
}

/// The topics whose rescued records a topic of this name has.
fn origins(name: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(name.strip_suffix(RESCUED), |it| it.strip_suffix(RESCUED))
}

/// A principal that is no client.
fn nobody_like(principal: &str) -> String {
    format!("{NOBODY}{principal}")
}

/// Whether it is an ALLOW for no client. Deleting it would give rights, instead of revoking any.
fn only_closes(rule: &Rule) -> bool {
    rule.permission == Permission::Allow && !names_clients(rule)
}

fn names_clients(rule: &Rule) -> bool {
    rule.principal.starts_with("User:") || group_in(&rule.principal).is_some()
}

/// Asks after the ACLs were read, because the source may have been replaced just before.
fn may_be_emptied(
    round: &Round<'_>,
    source: &mut Source,
    baseline: &Baseline<'_>,
    theirs: &BTreeSet<Rule>,
) -> Result<bool, Fault> {
    if round.purpose == Purpose::Plan {
        return Ok(false);
    }
    identity::check(round.remote, source)?;
    let has_lost_all =
        baseline.scopes().next().is_some() && !theirs.iter().any(|it| has_memo(baseline, it));
    Ok(has_lost_all && identity::lacks_switched(round.remote, source)?)
}

fn has_memo(baseline: &Baseline<'_>, rule: &Rule) -> bool {
    let checksum = checksum(rule);
    baseline.get(&(checksum % SCOPES).to_string(), &checksum.to_string()).is_some()
}

/// Forgets the ACLs that neither side has, which are not among `all`. A deleted copy must not bring them back.
fn forget_absent(
    round: &Round<'_>,
    baseline: &mut Baseline<'_>,
    all: &BTreeMap<u64, &Rule>,
) -> Result<(), Fault> {
    let known =
        baseline.scopes().flat_map(|it| baseline.memos(it)).filter_map(|it| it.0.parse().ok());
    let absent = set_of(known.filter(|it| !all.contains_key(it)));
    if round.writes() {
        revoke_saved(round.here(), &absent)?;
    }
    baseline.retain(|_, name| name.parse().is_ok_and(|it| all.contains_key(&it)));
    Ok(())
}

/// Revokes the ACLs with these checksums from the topics that can be restored.
fn revoke_saved(here: &Here, checksums: &BTreeSet<u64>) -> Result<(), Fault> {
    if !checksums.is_empty() {
        let is_revoked =
            |key: &_| rule_in(key).is_some_and(|it| checksums.contains(&checksum(&it)));
        here.catalog.undo.drop_saved(&is_revoked, false)?;
    }
    Ok(())
}

/// Another node may have just written ACLs, which would seem to be deleted here.
fn catch_up(here: &Here, baseline: &Baseline<'_>) -> Result<(), Fault> {
    let known = set_of(here.access.state().rules.iter().map(|it| checksum(it).to_string()));
    let mut memos = baseline.scopes().flat_map(|it| baseline.memos(it));
    if memos.any(|(name, memo)| !matches!(memo, Memo::Own { .. }) && !known.contains(name)) {
        here.access.read()?;
    }
    Ok(())
}

fn how_it_differs(verdict: Verdict, is_wanted: bool) -> &'static str {
    match (verdict, is_wanted) {
        (Verdict::Write, true) => "only the source has it",
        (Verdict::Write, false) => "the source has revoked it",
        (_, true) => {
            "it was deleted here, alone or with its topic, and is not copied again; add it here if it is wanted"
        }
        (_, false) => "only this cluster has it; delete it here if the source has revoked it",
    }
}

fn item(rule: &Rule, is_wanted: bool, is_here: bool) -> Item {
    let [theirs, ours] = [is_wanted, is_here].map(|it| if it { PRESENT } else { ABSENT });
    let allows = rule.permission == Permission::Allow;
    Item {
        theirs,
        wanted: theirs,
        ours,
        yields: is_wanted && !allows,
        is_adoptable: allows,
        behind_at: None,
    }
}

/// What allows less is written first, so that no crash leaves more rights than either state has.
fn write(
    round: &Round<'_>,
    due: &[&(&Rule, bool)],
    orphans: &OrphanedTopics,
) -> Result<Vec<Written>, Fault> {
    use Permission::{Allow, Deny};
    let (here, removed) = (round.here(), set_of(due.iter().filter(|it| !it.1).map(|it| it.0)));
    let state = here.access.state();
    let opened = orphans.opened_by(&removed, &state.rules);
    let closing = opened.filter_map(|(name, rule)| restriction(rule, name, true));
    let closing = Vec::from_iter(closing.map(Change::AddRule));
    // Where a name without ACLs is open, its new ALLOW must be there before the old one goes.
    let adds_first = state.rules.allows_without();
    drop(state);
    if !closing.is_empty() {
        here.access.copy(closing)?;
    }
    let revoked = set_of(removed.into_iter().map(checksum));
    revoke_saved(here, &revoked)?;
    for (permission, adds) in
        [(Deny, true), (Allow, adds_first), (Allow, !adds_first), (Deny, false)]
    {
        let change = if adds { Change::AddRule } else { Change::RemoveRule };
        let its = due.iter().filter(|it| (it.0.permission, it.1) == (permission, adds));
        here.access.copy(its.map(|it| change(it.0.clone())).collect())?;
    }
    revoke_saved(here, &revoked)?;
    let added = due.iter().filter(|it| it.1).count();
    tracing::info!(
        link = round.link.name,
        added,
        removed = due.len() - added,
        "a link has copied ACLs"
    );
    Ok(vec![Written::Yes; due.len()])
}

/// `None` if the source has no authorizer.
fn read(source: &mut Source, outcome: &mut Outcome) -> Result<Option<BTreeSet<Rule>>, Fault> {
    let request = DescribeAclsRequest {
        resource_type_filter: ANY,
        resource_name_filter: None,
        pattern_type_filter: ANY,
        principal_filter: None,
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
    };
    let mut response = source.client.ask(&request)?;
    if response.error_code == ErrorCode::KafkaStorageError {
        source.client.prefer_another();
        response = source.client.ask(&request)?;
    }
    match response.error_code {
        ErrorCode::SecurityDisabled => return Ok(None),
        ErrorCode::ClusterAuthorizationFailed => {
            return Err("the link's user lacks the right Describe on the source's cluster; grant it, or use --acls off".into());
        }
        code => {
            ClientError::check(code, response.error_message.as_deref(), || "read the ACLs".into())?
        }
    }
    let (mut all, mut left_out) = (BTreeSet::new(), BTreeSet::new());
    for resource in &response.resources {
        for acl in &resource.acls {
            let rule = thetis_kafka::acl_of(AclCreation {
                resource_type: resource.resource_type,
                resource_name: resource.resource_name.clone(),
                resource_pattern_type: resource.pattern_type,
                principal: acl.principal.clone(),
                host: acl.host.clone(),
                operation: acl.operation,
                permission_type: acl.permission_type,
            });
            match rule {
                Ok(rule) => drop(all.insert(rule)),
                Err((_, why)) => drop(left_out.insert(format!("{} ({why})", acl.principal))),
            }
        }
    }
    outcome.notes.extend(some_of(left_out).map(|it| format!("ACLs are not copied for {it}")));
    Ok(Some(all))
}

/// The topics to which the link's ACLs may apply.
struct Reach<'a> {
    link: &'a Definition,
    /// Those that it copies, has copied, or is about to.
    topics: BTreeSet<String>,
    /// The other topics here.
    own: Vec<String>,
    /// Otherwise a group may have other members here, or the source may ignore its ACLs, as Apache Kafka does.
    shares_groups: bool,
}

impl<'a> Reach<'a> {
    fn of(round: &Round<'a>, source: &Listing) -> Reach<'a> {
        let (here, name) = (round.here(), &round.link.name);
        let mut topics = set_of(source.topics.keys().cloned());
        topics.retain(|it| round.remote.chooses(it) && here.catalog.get(it).is_none());
        topics.extend(here.copies(name).iter().map(|it| it.name.clone()));
        topics.extend(here.records.switches(name).0.into_keys());
        let all = here.catalog.list();
        let own = all.iter().filter(|it| !it.is_internal() && !topics.contains(&it.name));
        let own = own.map(|it| it.name.clone()).collect();
        let shares_groups = here.access.shares_groups_with_links();
        Reach { link: &round.remote.definition, topics, own, shares_groups }
    }

    /// With `allows_without`, leaving an ALLOW out could open its resource to everybody. This one applies to no client.
    fn placeholder(&self, rule: &Rule, ours: &Rules) -> Vec<Rule> {
        let idle = Rule { principal: nobody_like(&rule.principal), ..rule.clone() };
        match ours.allows_without() {
            false => Vec::new(),
            true if !ours.contains(&idle) && self.is_exceeded_by(&idle) => {
                Vec::from_iter(self.narrowed(&idle, ours))
            }
            true => vec![idle],
        }
    }

    /// The placeholders for the `wanted` ALLOWs on topics that were deleted here, and so are not copied again.
    fn in_place_of_deleted(
        &self,
        wanted: &BTreeSet<Rule>,
        ours: &Rules,
        baseline: &Baseline<'_>,
    ) -> Vec<Rule> {
        let is_deleted = |it: &&Rule| {
            (it.resource, it.permission) == (Resource::Topic, Permission::Allow)
                && !it.principal.starts_with(NOBODY)
                && !ours.contains(it)
                && has_memo(baseline, it)
        };
        wanted.iter().filter(is_deleted).flat_map(|it| self.placeholder(it, ours)).collect()
    }

    fn has_foreign_group(&self, rule: &Rule) -> bool {
        !self.shares_groups && group_in(&rule.principal).is_some()
    }

    /// Whether a rule may miss clients here that it is about at the source.
    fn is_idle(&self, rule: &Rule) -> bool {
        !names_clients(rule) || self.has_foreign_group(rule) || rule.host.contains('/')
    }

    /// Whether a rule is about the link's topics, also future ones, or about what their clients need.
    fn concerns(&self, rule: &Rule) -> bool {
        let Definition { topics, exclude, .. } = self.link;
        match (rule.resource, prefix(rule)) {
            (Resource::Topic, Some(prefix)) => {
                choice::may_choose(topics, exclude, prefix)
                    || self.topics.iter().any(|it| rule.covers(it))
            }
            (Resource::Topic, None) => {
                self.topics.contains(&rule.name)
                    || (choice::chooses(topics, exclude, &rule.name)
                        && !self.own.contains(&rule.name))
            }
            (Resource::Group | Resource::TransactionalId, _) => true,
            _ => false,
        }
    }

    /// Whether a rule is also about topics that are not the link's.
    fn is_exceeded_by(&self, rule: &Rule) -> bool {
        let prefix = prefix(rule).filter(|_| rule.resource == Resource::Topic);
        prefix.is_some_and(|prefix| {
            !choice::any_fits_all(&self.link.topics, prefix)
                || self.own.iter().any(|it| rule.covers(it))
        })
    }

    /// The parts of such a rule that are about the link's topics.
    fn narrowed(&self, rule: &Rule, ours: &Rules) -> Vec<Rule> {
        let part = |pattern, name: &str| Rule { pattern, name: name.to_owned(), ..rule.clone() };
        let prefixes = self.link.topics.iter().filter_map(|it| it.strip_suffix('*'));
        let prefixes = prefixes.filter(|it| {
            !it.is_empty()
                && !it.contains('*')
                && prefix(rule).is_some_and(|all| it.starts_with(all))
        });
        let mut parts = Vec::from_iter(prefixes.map(|it| part(Pattern::Prefixed, it)));
        parts.retain(|it| ours.contains(it) || !self.is_exceeded_by(it));
        let is_left = |name: &&String| {
            // An ALLOW for exactly the name of rescued records would need no right on their origin.
            let covers = rule.covers(name) && origins(name).all(|it| rule.covers(it));
            *name != ANY_NAME && covers && !parts.iter().any(|it| it.covers(name))
        };
        let literals =
            Vec::from_iter(self.topics.iter().filter(is_left).map(|it| part(Pattern::Literal, it)));
        [parts, literals].concat()
    }

    /// The ACLs that this cluster is to have of the source's.
    fn select(
        &self,
        theirs: &BTreeSet<Rule>,
        ours: &Rules,
        outcome: &mut Outcome,
        differences: &mut Remarks,
    ) -> BTreeSet<Rule> {
        let (allowing, denying): (Vec<_>, Vec<_>) =
            theirs.iter().partition(|it| it.permission == Permission::Allow);
        let idle = Vec::from_iter(denying.iter().filter(|it| self.is_idle(it)));
        let (mut wanted, mut left_out, mut notes) =
            (BTreeSet::new(), BTreeSet::new(), Remarks::default());
        for rule in allowing {
            let is_of_clients =
                rule.resource == Resource::Cluster && OF_CLUSTER.contains(&rule.operation);
            // One that is here stays, although applications create topics under it after their switch.
            let is_here = ours.contains(rule);
            let stays = is_here
                && rule.resource == Resource::Topic
                && choice::chooses(&self.link.topics, &self.link.exclude, &rule.name);
            if !(self.concerns(rule) || is_of_clients || stays) {
                let is_noted = rule.resource != Resource::Topic;
                left_out.extend(
                    is_noted.then(|| format!("{} on the {}", rule.principal, rule.resource.name())),
                );
            } else if self.has_foreign_group(rule) {
                wanted.extend(self.placeholder(rule, ours));
                left_out.insert(format!("{} (see access.links_share_groups)", rule.principal));
            } else if let Some(idle) = idle.iter().find(|it| it.overlaps(rule)) {
                differences.add(
                    &format!("({rule})"),
                    format_args!("it is not copied, because ({idle}) cannot be enforced here"),
                );
                wanted.extend(self.placeholder(rule, ours));
            } else if !is_here && self.is_exceeded_by(rule) {
                notes.add(
                    &format!("({rule})"),
                    "it is copied only for the link's topics; add it here to extend it to others",
                );
                wanted.extend(self.narrowed(rule, ours));
            } else {
                let of_topics = prefix(rule).filter(|_| rule.resource == Resource::Topic);
                if of_topics.is_some_and(|it| choice::may_choose(&self.link.exclude, &[], it)) {
                    notes.add(
                        &format!("({rule})"),
                        "it also covers excluded names, if such topics are created here",
                    );
                }
                wanted.insert(rule.clone());
            }
        }
        wanted.extend(self.needed(&denying, ours, &wanted));
        wanted.extend(self.of_origins(theirs, ours));
        outcome.notes.extend(notes.sentences("ACL"));
        outcome.notes.extend(some_of(left_out).map(|it| format!("ACLs are not copied for {it}")));
        wanted
    }

    /// The restrictions that topics of rescued records have from origins that the link does not copy.
    fn of_origins(&self, theirs: &BTreeSet<Rule>, ours: &Rules) -> Vec<Rule> {
        let mut restrictions = Vec::new();
        for name in &self.topics {
            for origin in origins(name).filter(|it| !self.topics.contains(*it)) {
                let is_about = |it: &&Rule| it.resource == Resource::Topic && it.covers(origin);
                let all = theirs.iter().filter(is_about);
                restrictions
                    .extend(all.filter_map(|it| restriction(it, name, ours.allows_without())));
            }
        }
        restrictions
    }

    /// The source's DENYs that belong with the ALLOWs that are `wanted`.
    fn needed(&self, denying: &[&Rule], ours: &Rules, wanted: &BTreeSet<Rule>) -> Vec<Rule> {
        let mut needed = Vec::new();
        for &rule in denying {
            if rule.resource == Resource::Cluster {
                let denied = OF_CLUSTER
                    .into_iter()
                    .filter(|it| [*it, Operation::All].contains(&rule.operation));
                needed.extend(denied.map(|operation| Rule { operation, ..rule.clone() }));
            } else if ours.contains(rule)
                || self.concerns(rule)
                || wanted.iter().any(|it| it.overlaps(rule))
            {
                needed.push(rule.clone());
            }
        }
        needed
    }
}

/// How the names begin that a rule is about; `None` if it is about one name.
fn prefix(rule: &Rule) -> Option<&str> {
    match rule.pattern {
        Pattern::Prefixed => Some(&rule.name),
        Pattern::Literal => (rule.name == ANY_NAME).then_some(""),
    }
}

fn note_what_lacks(here: &Here, wanted: &BTreeSet<Rule>, outcome: &mut Outcome) {
    let state = here.access.state();
    let users = wanted.iter().filter_map(|it| it.principal.strip_prefix("User:"));
    let is_unknown =
        |it: &&str| *it != ANY_NAME && !state.users.contains_key(*it) && !here.access.is_admin(it);
    let unknown = some_of(set_of(users.filter(is_unknown).map(str::to_owned)));
    outcome.notes.extend(
        unknown.map(|it| format!("passwords cannot be copied; use `thetis user add` for {it}")),
    );
    if !wanted.is_empty() && !here.access.obeys_rules() {
        let why = "the copied ACLs have no effect until access.enforce_acls is set";
        outcome.differences.push(why.to_owned());
    } else if here.access.obeys_rules() && state.rules.allows_without() {
        let why = "everybody may use a copy that no ACL covers; unset access.allow_without_acls unless the source allows that too";
        outcome.notes.push(why.to_owned());
    }
}

/// Notes the quotas of the source, if it shows any.
fn note_quotas(source: &mut Source) -> Option<String> {
    let count = source.client.ask(&DescribeClientQuotasRequest::default()).ok()?.entries?.len();
    (count > 0).then(|| {
        format!(
            "the source's quotas for {count} users or clients are not copied; see `thetis quota`"
        )
    })
}

fn checksum(rule: &Rule) -> u64 {
    reconcile::checksum(Change::AddRule(rule.clone()).into_write().key.as_bytes())
}
