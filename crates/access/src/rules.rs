//! Rules (ACLs): who may do what with which resource, from which host. Owns how the rules about a resource come
//! together; the meaning is that of Apache Kafka's authorizer, so that rules can be carried over.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};

/// The name in a rule that is about all resources of its kind, and the host in one that is about all hosts.
pub const ANY_NAME: &str = "*";
/// The principal in a rule that is about everybody.
pub const ANY_USER: &str = "User:*";

/// A kind of thing that there are rules about.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Resource {
    /// A topic of any protocol.
    Topic,
    /// A consumer group.
    Group,
    /// The cluster as a whole; its name is `kafka-cluster`.
    Cluster,
    /// The name of a producer that uses transactions.
    TransactionalId,
    /// A token that stands for a user.
    DelegationToken,
    /// A user, whom others may let act for them.
    User,
}

/// The name of the one cluster there is.
pub const CLUSTER: &str = "kafka-cluster";

/// What can be done. Numbered as in the Kafka protocol, whose clients are told sets of them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the names say it")]
#[repr(u8)]
pub enum Operation {
    /// Every other one.
    All = 2,
    Read = 3,
    Write = 4,
    Create = 5,
    Delete = 6,
    Alter = 7,
    Describe = 8,
    /// What nodes do among themselves.
    ClusterAction = 9,
    DescribeConfigs = 10,
    AlterConfigs = 11,
    IdempotentWrite = 12,
    CreateTokens = 13,
    DescribeTokens = 14,
    TwoPhaseCommit = 15,
}

impl Operation {
    /// All of them, by number.
    pub const ALL: [Operation; 14] = [
        Operation::All,
        Operation::Read,
        Operation::Write,
        Operation::Create,
        Operation::Delete,
        Operation::Alter,
        Operation::Describe,
        Operation::ClusterAction,
        Operation::DescribeConfigs,
        Operation::AlterConfigs,
        Operation::IdempotentWrite,
        Operation::CreateTokens,
        Operation::DescribeTokens,
        Operation::TwoPhaseCommit,
    ];

    /// What a rule about it forbids.
    fn forbidden(self) -> Operations {
        match self {
            Operation::All => Operations::ALL,
            one => Operations(1 << one as u8),
        }
    }

    /// The operations that a rule for this one allows. A right to change something includes the right to describe it.
    fn allowed(self) -> Operations {
        let also = match self {
            Operation::Read | Operation::Write | Operation::Delete | Operation::Alter => {
                Operation::Describe.forbidden()
            }
            Operation::AlterConfigs => Operation::DescribeConfigs.forbidden(),
            _ => Operations::NONE,
        };
        Operations(self.forbidden().0 | also.0)
    }
}

/// A set of operations: a bit for each number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Operations(pub u32);

impl Operations {
    /// None of them.
    pub const NONE: Operations = Operations(0);
    /// All of them.
    pub const ALL: Operations = Operations(u32::MAX);

    /// Whether it has this one.
    #[must_use]
    pub fn has(self, operation: Operation) -> bool {
        self.0 & 1 << operation as u8 != 0
    }
}

/// Which resources a rule is about.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Pattern {
    /// The one with its name, or all where that is `*`.
    Literal,
    /// Those whose names begin with it.
    Prefixed,
}

/// What a rule does. A rule that denies goes before all that allow.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the names say it")]
pub enum Permission {
    Allow,
    Deny,
}

/// One rule. No two are equal.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Rule {
    /// What it is about.
    pub resource: Resource,
    /// How `name` is meant.
    pub pattern: Pattern,
    /// Name of the resource, or how it begins.
    pub name: String,
    /// Whom it is about, such as `User:alice`; [`ANY_USER`] for everybody.
    pub principal: String,
    /// Address of their host; [`ANY_NAME`] for all.
    pub host: String,
    /// What it is about.
    pub operation: Operation,
    /// Whether they may.
    pub permission: Permission,
}

impl Rule {
    fn is_about(&self, principal: &str, host: &str) -> bool {
        (self.principal == principal || self.principal == ANY_USER)
            && (self.host == host || self.host == ANY_NAME)
    }

    /// Whether it is about everything that `other` is about, both being of one kind.
    fn covers(&self, other: &Rule) -> bool {
        match self.pattern {
            Pattern::Literal => {
                self.name == ANY_NAME || (self.name == other.name && self.pattern == other.pattern)
            }
            Pattern::Prefixed => other.name != ANY_NAME && other.name.starts_with(&self.name),
        }
    }
}

/// All rules, by what they are about.
#[derive(Default)]
pub struct Rules {
    kinds: BTreeMap<Resource, [HashMap<String, Vec<Rule>>; 2]>,
    /// Whether everybody may do everything with what no rule is about.
    allows_without: bool,
}

impl Rules {
    pub(crate) fn new(rules: impl Iterator<Item = Rule>, allows_without: bool) -> Rules {
        let mut all = Rules { allows_without, ..Rules::default() };
        for rule in rules {
            let [literal, prefixed] = all.kinds.entry(rule.resource).or_default();
            let names = match rule.pattern {
                Pattern::Literal => literal,
                Pattern::Prefixed => prefixed,
            };
            names.entry(rule.name.clone()).or_default().push(rule);
        }
        all
    }

    /// Each of them, in no order.
    pub fn iter(&self) -> impl Iterator<Item = &Rule> {
        self.kinds.values().flatten().flat_map(HashMap::values).flatten()
    }

    /// What a client may do with one resource.
    pub(crate) fn operations(
        &self,
        principal: &str,
        host: &str,
        resource: Resource,
        name: &str,
    ) -> Operations {
        let (mut allowed, mut denied) = (Operations::NONE, Operations::NONE);
        let mut is_ruled = false;
        for rule in self.about(resource, name) {
            is_ruled = true;
            match rule.permission {
                _ if !rule.is_about(principal, host) => {}
                Permission::Allow => allowed.0 |= rule.operation.allowed().0,
                Permission::Deny => denied.0 |= rule.operation.forbidden().0,
            }
        }
        if !is_ruled && self.allows_without {
            Operations::ALL
        } else {
            Operations(allowed.0 & !denied.0)
        }
    }

    /// Whether there may be a resource of this kind with which a client may do this.
    pub(crate) fn may_with_any(
        &self,
        principal: &str,
        host: &str,
        resource: Resource,
        operation: Operation,
    ) -> bool {
        let of = |permission, operations: fn(Operation) -> Operations| {
            self.kinds
                .get(&resource)
                .into_iter()
                .flatten()
                .flat_map(HashMap::values)
                .flatten()
                .filter(move |rule| {
                    rule.permission == permission
                        && rule.is_about(principal, host)
                        && operations(rule.operation).has(operation)
                })
        };
        let denied = |allowing: &Rule| {
            of(Permission::Deny, Operation::forbidden).any(|rule| rule.covers(allowing))
        };
        let denies_all = || {
            let mut denying = of(Permission::Deny, Operation::forbidden);
            denying.any(|rule| rule.name == ANY_NAME && rule.pattern == Pattern::Literal)
        };
        of(Permission::Allow, Operation::allowed).any(|rule| !denied(rule))
            || (self.allows_without && !denies_all())
    }

    fn about<'a>(&'a self, resource: Resource, name: &'a str) -> impl Iterator<Item = &'a Rule> {
        self.kinds.get(&resource).into_iter().flat_map(move |[literal, prefixed]| {
            let ends = name.char_indices().map(|(at, letter)| at + letter.len_utf8());
            let prefixes = ends.filter_map(|end| prefixed.get(&name[..end]));
            let whole = [name, ANY_NAME].into_iter().filter_map(|name| literal.get(name));
            let path = if resource == Resource::Topic { hidden_path(name) } else { "" };
            let spaces = path.match_indices('/').filter_map(|(at, _)| prefixed.get(&path[..=at]));
            whole.chain(prefixes).chain(spaces).flatten()
        })
    }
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
