//! All rules, indexed so that neither a change nor a check looks at rules of other resources or other users.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use super::{
    ANY_NAME, ANY_USER, Operation, Operations, Pattern, Permission, Resource, Rule, canonical_host,
};
use crate::subject::canonical;
use crate::{GROUP_PREFIX, Groups, group_in};

/// Ends the name of the topic into which a link rescues the records of another.
pub const RESCUED_SUFFIX: &str = ".rescued";

/// Whom a rule is about: a principal and a host, in their canonical spellings.
type Holder = (String, String);

/// All groups are one holder, because a client can be in hundreds, or in unknown ones.
fn holder_of(rule: &Rule) -> Holder {
    let principal = group_in(&rule.principal).map_or(&*rule.principal, |_| GROUP_PREFIX);
    (canonical(principal).into_owned(), canonical_host(&rule.host))
}

/// All ways in which a rule can be about one client.
pub(crate) struct Holders {
    keys: Vec<Holder>,
    pub(crate) principal: String,
    pub(crate) groups: Groups,
}

impl Holders {
    /// Those of the client with this principal at `host`.
    pub(crate) fn of(principal: String, groups: Groups, host: &str) -> Holders {
        let mut principals = vec![canonical(&principal).into_owned(), ANY_USER.to_owned()];
        if !groups.are_absent() || group_in(&principal).is_some() {
            principals.push(GROUP_PREFIX.to_owned());
        }
        let hosts = [canonical_host(host), ANY_NAME.to_owned()];
        let pairs = principals.iter().flat_map(|it| hosts.clone().map(|host| (it.clone(), host)));
        Holders { keys: pairs.collect(), principal, groups }
    }

    /// Whether a rule that was found under one of the keys is about the client.
    fn fit(&self, rule: &Rule) -> bool {
        group_in(&rule.principal).is_none()
            || rule.principal == self.principal
            || self.groups.fit(&rule.principal, rule.permission)
    }
}

/// What the rules say to one client about one resource.
#[derive(Clone, Copy)]
pub(crate) struct Verdict {
    /// What it may do.
    pub(crate) allowed: Operations,
    /// What a rule forbids in so many words.
    pub(crate) denied: Operations,
}

impl Verdict {
    pub(crate) const FREE: Verdict = Verdict { allowed: Operations::ALL, denied: Operations::NONE };

    /// What is left where both have to agree.
    pub(crate) fn and(self, other: Verdict) -> Verdict {
        Verdict {
            allowed: Operations(self.allowed.0 & other.allowed.0),
            denied: Operations(self.denied.0 | other.denied.0),
        }
    }
}

/// The rules with one name; never empty.
type Named = HashMap<Holder, Vec<Arc<Rule>>>;

/// All rules, by what they are about.
#[derive(Clone, Default)]
pub struct Rules {
    kinds: BTreeMap<(Resource, Pattern), HashMap<String, Named>>,
    /// How many prefixed rules have a name of each length, so that only those beginnings of a name are looked up.
    prefix_lengths: BTreeMap<usize, usize>,
    /// The rules that allow something, by whom they allow what.
    allowing: HashMap<(Holder, Resource, Operation), HashSet<Arc<Rule>>>,
    all: BTreeSet<Arc<Rule>>,
    /// Whether everybody may do everything with what no rule is about.
    allows_without: bool,
}

impl Rules {
    pub(crate) fn new(allows_without: bool) -> Rules {
        Rules { allows_without, ..Rules::default() }
    }

    /// Each of them, in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Rule> {
        self.all.iter().map(|rule| &**rule)
    }

    /// Those with exactly this name, of any kind of resource and either pattern.
    pub fn named<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Rule> {
        self.kinds.values().filter_map(move |names| names.get(name)).flat_map(each)
    }

    /// Whether everybody may do everything with what no rule is about.
    #[must_use]
    pub fn allows_without(&self) -> bool {
        self.allows_without
    }

    /// Whether this is one of them.
    #[must_use]
    pub fn contains(&self, rule: &Rule) -> bool {
        self.all.contains(rule)
    }

    pub(crate) fn count(&self) -> usize {
        self.all.len()
    }

    /// Adds a rule; false if it was there.
    pub(crate) fn insert(&mut self, rule: Rule) -> bool {
        if self.contains(&rule) {
            return false;
        }
        let rule = Arc::new(rule);
        let holder = holder_of(&rule);
        if rule.permission == Permission::Allow {
            let key = (holder.clone(), rule.resource, rule.operation);
            self.allowing.entry(key).or_default().insert(rule.clone());
        }
        if rule.pattern == Pattern::Prefixed {
            *self.prefix_lengths.entry(rule.name.len()).or_default() += 1;
        }
        let names = self.kinds.entry((rule.resource, rule.pattern)).or_default();
        names.entry(rule.name.clone()).or_default().entry(holder).or_default().push(rule.clone());
        self.all.insert(rule)
    }

    /// Takes a rule away; false if it was not there.
    pub(crate) fn remove(&mut self, rule: &Rule) -> bool {
        if !self.contains(rule) {
            return false;
        }
        let holder = holder_of(rule);
        let names = self.kinds.entry((rule.resource, rule.pattern)).or_default();
        let named = names.entry(rule.name.clone()).or_default();
        let own = named.entry(holder.clone()).or_default();
        own.retain(|it| **it != *rule);
        if own.is_empty() {
            named.remove(&holder);
        }
        if named.is_empty() {
            names.remove(&rule.name);
        }
        let key = (holder, rule.resource, rule.operation);
        if self.allowing.get_mut(&key).is_some_and(|all| all.remove(rule) && all.is_empty()) {
            self.allowing.remove(&key);
        }
        if rule.pattern == Pattern::Prefixed {
            let count = self.prefix_lengths.entry(rule.name.len()).or_default();
            *count -= 1;
            if *count == 0 {
                self.prefix_lengths.remove(&rule.name.len());
            }
        }
        self.all.remove(rule)
    }

    /// Those that apply to a resource, whoever asks.
    pub fn about<'a>(
        &'a self,
        resource: Resource,
        name: &'a str,
    ) -> impl Iterator<Item = &'a Rule> {
        self.matching(resource, name).flat_map(each)
    }

    fn matching<'a>(
        &'a self,
        resource: Resource,
        name: &'a str,
    ) -> impl Iterator<Item = &'a Named> {
        let whole = [name, ANY_NAME].map(|name| self.get(resource, Pattern::Literal, name));
        let path = if resource == Resource::Topic { hidden_path(name) } else { "" };
        let spaces = path.match_indices('/');
        let spaces =
            spaces.filter_map(move |(at, _)| self.get(resource, Pattern::Prefixed, &path[..=at]));
        whole.into_iter().flatten().chain(self.prefixes(resource, name)).chain(spaces)
    }

    /// What a client may do with one resource.
    pub(crate) fn verdict(&self, holders: &Holders, resource: Resource, name: &str) -> Verdict {
        let own = self.verdict_by_name(holders, resource, name);
        let origin = name.strip_suffix(RESCUED_SUFFIX).filter(|_| resource == Resource::Topic);
        let Some(origin) = origin.map(|it| self.verdict(holders, resource, it)) else { return own };
        // Rescued records keep the restrictions of their topic. Only an ALLOW for exactly this name adds to its rights.
        let named = combined(self.get(resource, Pattern::Literal, name).into_iter(), holders);
        let allowed = origin.allowed.0 | (named.allowed.0 & !origin.denied.0);
        own.and(Verdict { allowed: Operations(allowed), denied: origin.denied })
    }

    fn verdict_by_name(&self, holders: &Holders, resource: Resource, name: &str) -> Verdict {
        let mut about = self.matching(resource, name).peekable();
        if about.peek().is_none() && self.allows_without {
            return Verdict::FREE;
        }
        combined(about, holders)
    }

    /// Whether there may be a resource of this kind with which a client may do this.
    pub(crate) fn may_with_any(
        &self,
        holders: &Holders,
        resource: Resource,
        operation: Operation,
    ) -> bool {
        let about_all = self.get(resource, Pattern::Literal, ANY_NAME);
        if combined(about_all.into_iter(), holders).denied.has(operation) {
            return false;
        }
        // By a rule that is about everything that this one is about.
        let is_denied = |rule: &Rule| {
            let is_literal = rule.pattern == Pattern::Literal;
            let same = self.get(resource, Pattern::Literal, &rule.name).filter(|_| is_literal);
            let wider = self.prefixes(resource, &rule.name).filter(|_| rule.name != ANY_NAME);
            combined(same.into_iter().chain(wider), holders).denied.has(operation)
        };
        let including = Operation::ALL.into_iter().filter(|it| it.allowed().has(operation));
        let keys =
            including.flat_map(|it| holders.keys.iter().map(move |of| (of.clone(), resource, it)));
        let mut allowing = keys.filter_map(|key| self.allowing.get(&key)).flatten();
        self.allows_without || allowing.any(|rule| holders.fit(rule) && !is_denied(rule))
    }

    fn get(&self, resource: Resource, pattern: Pattern, name: &str) -> Option<&Named> {
        self.kinds.get(&(resource, pattern))?.get(name)
    }

    /// The prefixed rules that cover a name.
    fn prefixes<'a>(
        &'a self,
        resource: Resource,
        name: &'a str,
    ) -> impl Iterator<Item = &'a Named> {
        let lengths = self.prefix_lengths.range(..=name.len()).filter(|(length, _)| **length > 0);
        lengths.filter_map(move |(end, _)| self.get(resource, Pattern::Prefixed, name.get(..*end)?))
    }
}

impl Rule {
    /// Whether it is about the resource of its kind that has this name.
    #[must_use]
    pub fn covers(&self, name: &str) -> bool {
        let is_space = self.resource == Resource::Topic && self.name.ends_with('/');
        match self.pattern {
            Pattern::Literal => self.name == name || self.name == ANY_NAME,
            Pattern::Prefixed => {
                name.starts_with(&self.name)
                    || (is_space && hidden_path(name).starts_with(&self.name))
            }
        }
    }

    /// The group that its principal probably means, if that is misspelled.
    #[must_use]
    pub fn meant_group(&self) -> Option<&str> {
        let (kind, name) = self.principal.split_once(':')?;
        let is_like = ["group", "groups"].contains(&&*kind.to_ascii_lowercase());
        (is_like && (kind != "Group" || name != name.trim())).then(|| name.trim())
    }

    /// Whether some resource is covered by both.
    #[must_use]
    pub fn overlaps(&self, other: &Rule) -> bool {
        self.resource == other.resource && (self.covers(&other.name) || other.covers(&self.name))
    }
}

fn each(named: &Named) -> impl Iterator<Item = &Rule> {
    named.values().flatten().map(|rule| &**rule)
}

/// What these rules say to a client. One that denies goes before all that allow.
fn combined<'a>(about: impl Iterator<Item = &'a Named>, holders: &Holders) -> Verdict {
    let (mut allowed, mut denied) = (Operations::NONE, Operations::NONE);
    for named in about {
        let found = holders.keys.iter().filter_map(|holder| named.get(holder)).flatten();
        for rule in found.filter(|rule| holders.fit(rule)) {
            match rule.permission {
                Permission::Allow => allowed.0 |= rule.operation.allowed().0,
                Permission::Deny => denied.0 |= rule.operation.forbidden().0,
            }
        }
    }
    Verdict { allowed: Operations(allowed.0 & !denied.0), denied }
}

/// Pulsar's `TENANT/NAMESPACE/` of a topic whose name does not begin with it, so that a rule about a tenant or a namespace
/// covers all of its topics. Kafka's names have no slash, so its rules keep their meaning. The server's own topics, which
/// begin with two underscores, are in no namespace.
fn hidden_path(topic: &str) -> &str {
    match topic.strip_prefix("non-persistent://") {
        Some(path) => path,
        None if topic.contains('/') || topic.starts_with("__") => "",
        None => "public/default/",
    }
}
