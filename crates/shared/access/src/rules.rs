//! Rules (ACLs): who may do what with which resource, from which host. Owns what one rule says; `index` has
//! how they come together. The meaning is that of Apache Kafka's authorizer, so that rules can be carried over.

mod index;

use std::fmt;
use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{GROUP_PREFIX, group_in};
pub(crate) use index::{Holders, Verdict};
pub use index::{RESCUED_SUFFIX, Rules};

/// The name in a rule that is about all resources of its kind, and the host in one that is about all hosts.
pub const ANY_NAME: &str = "*";
/// The principal in a rule that is about everybody.
pub const ANY_USER: &str = "User:*";

thetis_types::named_enum! {
    /// A kind of thing that there are rules about.
    #[derive(
        Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize, JsonSchema,
    )]
    #[serde(rename_all = "kebab-case")]
    pub enum Resource {
        /// A topic of any protocol.
        Topic = "topic",
        /// A consumer group.
        Group = "group",
        /// The cluster as a whole; its name is `kafka-cluster`.
        Cluster = "cluster",
        /// The name of a producer that uses transactions.
        TransactionalId = "transactional id",
        /// A token that stands for a user.
        DelegationToken = "delegation token",
        /// A user, whom others may let act for them.
        User = "user",
    }
    /// What messages call it.
    pub fn name;
}

/// The name of the one cluster there is.
pub const CLUSTER: &str = "kafka-cluster";

/// What can be done. Numbered as in the Kafka protocol, whose clients are told sets of them.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize, JsonSchema,
)]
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
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum Pattern {
    /// The one with its name, or all where that is `*`.
    Literal,
    /// Those whose names begin with it.
    Prefixed,
}

/// What a rule does. A rule that denies goes before all that allow.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the names say it")]
pub enum Permission {
    Allow,
    Deny,
}

/// One ACL. No two are equal.
#[derive(
    Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize, JsonSchema,
)]
#[schemars(rename = "Acl")]
pub struct Rule {
    /// The kind of resource.
    pub resource: Resource,
    /// How `name` is meant.
    pub pattern: Pattern,
    /// Name of the resource, or how it begins.
    pub name: String,
    /// Whom it is about, such as `User:alice` or `Group:sales`; `User:*` for everybody.
    pub principal: String,
    /// Address of their host; `*` for all.
    pub host: String,
    /// The operation.
    pub operation: Operation,
    /// Whether they may.
    pub permission: Permission,
}

impl Rule {
    /// Whether a search for `principal` finds it. `Group:x` also finds the `User:Group:x` of 0.4.0.
    #[must_use]
    pub fn is_of(&self, principal: &str) -> bool {
        let group = principal.strip_prefix(GROUP_PREFIX);
        self.principal == principal || (group.is_some() && group == group_in(&self.principal))
    }

    /// Refuses a new rule that could never apply.
    ///
    /// # Errors
    /// The reason, in words for the client.
    pub fn check(&self) -> Result<(), String> {
        if self.name.is_empty() || self.host.is_empty() {
            return Err("an ACL names a resource and a host; * stands for all".to_owned());
        }
        if self.resource == Resource::Cluster && self.name != CLUSTER {
            return Err(format!("the cluster's name is {CLUSTER}, not {}", self.name));
        }
        if self.principal.split_once(':').is_none_or(|(kind, _)| kind.is_empty()) {
            return Err(format!("{:?} is no principal; write it like User:alice", self.principal));
        }
        Ok(())
    }

    /// Refuses a rule whose principal, host or name no request has. Apache Kafka accepts these, so a link copies them.
    ///
    /// # Errors
    /// The reason, in words for the client.
    pub fn check_effect(&self) -> Result<(), String> {
        let Rule { name, host, principal, .. } = self;
        // An ALLOW for no host is soon noticed, but a DENY is not.
        let address = canonical_host(host).parse::<IpAddr>();
        let is_host = host == ANY_NAME || address.is_ok_and(|it| !it.is_unspecified());
        if self.permission == Permission::Deny && !is_host {
            return Err(format!(
                "a DENY for the host {host:?} would never apply; write one IP address, or * for all hosts"
            ));
        }
        let is_known = principal.starts_with("User:") || principal.starts_with(GROUP_PREFIX);
        if self.permission == Permission::Deny && !is_known && self.meant_group().is_none() {
            return Err(format!(
                "a DENY for {principal:?} would never apply; write User:NAME or Group:NAME"
            ));
        }
        let has_blank = principal.split_once(':').is_some_and(|it| it.1.starts_with(' '));
        if self.permission == Permission::Deny && has_blank {
            return Err(format!("a DENY for {principal:?} would never apply; remove the blank"));
        }
        if self.resource == Resource::Topic && name == "public/default/*" {
            return Err(format!("* is no wildcard in {name}; use the prefix public/default/"));
        }
        if self.resource == Resource::Topic && name.starts_with("persistent://") {
            return Err(format!(
                "an ACL on {name:?} would never apply; use the name that `thetis topic list` shows, not Pulsar's full name"
            ));
        }
        Ok(())
    }

    /// Refuses a name that no request is checked against: the long name of a topic in the default namespace, and in a DENY, that of
    /// partitions. `topic_of` is a [`crate::TopicOf`].
    ///
    /// # Errors
    /// The reason, in words for the client.
    pub fn check_spelling(&self, topic_of: &dyn Fn(&str) -> Option<String>) -> Result<(), String> {
        let Rule { resource, name, .. } = self;
        let is_open_ended = self.pattern == Pattern::Prefixed && name.ends_with("-partition-");
        let first = if is_open_ended { format!("{name}0") } else { name.clone() };
        let topic = topic_of(&first);
        if *resource != Resource::Topic || topic.as_ref() == Some(&first) {
            return Ok(());
        }
        if let Some(space) = name.strip_suffix("/*") {
            return Err(format!("* is no wildcard in {name}; use the prefix {space}/"));
        }
        let is_wildcard = self.pattern == Pattern::Literal && name == ANY_NAME;
        if self.permission == Permission::Deny && name.ends_with('*') && !is_wildcard {
            return Err(format!(
                "a DENY on {name} would never apply; * is a wildcard only as a whole name, and a prefix needs none"
            ));
        }
        let is_index = |text: &str| text.parse::<u32>().is_ok_and(|it| it.to_string() == text);
        // Also before its topic exists.
        let whole = name
            .rsplit_once("-partition-")
            .filter(|it| self.pattern == Pattern::Literal && is_index(it.1));
        let topic = topic.or(whole.map(|it| it.0.to_owned()));
        match (name.strip_prefix("public/default/").filter(|it| !it.is_empty()), topic) {
            (Some(meant), _) => Err(format!("{name} means {meant}; use that name")),
            (_, Some(topic)) if self.permission == Permission::Deny => Err(format!(
                "{first} is a partition, and has the ACLs of its topic; name {topic}, or first create a topic of exactly this name"
            )),
            _ => Ok(()),
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Rule { resource, pattern, name, principal, host, operation, permission } = self;
        let prefix = if *pattern == Pattern::Prefixed { " prefix" } else { "" };
        let resource = resource.name();
        write!(
            f,
            "{permission:?} {principal} from {host} {operation:?} on {resource}{prefix} {name}"
        )
    }
}

/// One spelling for each address. Apache Kafka writes `::1` as `0:0:0:0:0:0:0:1`, with its zone if it has one; people add
/// brackets or capitals. What is no address stays as it is.
#[must_use]
pub fn canonical_host(host: &str) -> String {
    let bare = host.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(host);
    let bare = bare.split_once('%').map_or(bare, |(address, _zone)| address);
    bare.parse::<IpAddr>().map_or_else(|_| host.to_owned(), |it| it.to_canonical().to_string())
}
