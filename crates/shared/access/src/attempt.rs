//! One client's try at one operation: checks it against the operation's row of the table, and writes denials and changes to
//! the audit trail.

use std::fmt;

use crate::audit::{self, Class, Entry};
use crate::rights::{Instead, Right, Row};
use crate::{CLUSTER, Caller, Change, ChangeError, Resource, Who};

/// A client lacks a right. The text is for the client.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Denied {
    message: String,
    /// The node cannot tell whether the client has the right. Another node can, or this one later.
    pub is_passing: bool,
}

/// A client and the operation that it asks for.
#[derive(Clone, Copy)]
pub struct Attempt<'a> {
    /// Who asks.
    pub caller: &'a Caller,
    /// For what.
    pub row: &'static Row,
}

impl Attempt<'_> {
    /// Whether the client has what the row needs on this resource. Records nothing, as for an entry of a list.
    #[must_use]
    pub fn may(self, resource: Resource, name: &str) -> bool {
        self.caller.may(self.row.operation(resource), resource, name)
            || matches!(self.row.instead, Some(Instead::Cluster(it)) if self.caller.may_all(it))
    }

    /// Refuses the operation if the client's rights [may be outdated](Caller::may_be_outdated). [`Attempt::check`] calls this.
    ///
    /// # Errors
    /// A passing one.
    pub fn check_informed(self) -> Result<(), Denied> {
        if !self.caller.may_be_outdated(|| self.row) {
            return Ok(());
        }
        let message = "nothing was done: this node has lost contact with the cluster, and may not know the current ACLs; connect again, or use another node";
        Err(Denied { message: message.to_owned(), is_passing: true })
    }

    /// [`Attempt::check_informed`] and [`Attempt::check_right`].
    ///
    /// # Errors
    /// Theirs.
    pub fn check(self, resource: Resource, name: &str) -> Result<(), Denied> {
        self.check_informed()?;
        self.check_right(resource, name)
    }

    /// [`Attempt::may`], and records a denial.
    ///
    /// # Errors
    /// It lacks the right.
    pub fn check_right(self, resource: Resource, name: &str) -> Result<(), Denied> {
        match self.may(resource, name) {
            true => Ok(()),
            false => Err(self.lacks(Right(self.row.operation(resource), resource), name)),
        }
    }

    /// [`Attempt::check`] for the cluster as a whole.
    ///
    /// # Errors
    /// It lacks the right.
    pub fn check_cluster(self) -> Result<(), Denied> {
        self.check(Resource::Cluster, CLUSTER)
    }

    /// Checks a right that only some requests need, in addition to those of the row.
    ///
    /// # Errors
    /// The client lacks it, which is recorded.
    pub fn require(self, right: Right, name: &str) -> Result<(), Denied> {
        if self.caller.may(right.0, right.1, name) { Ok(()) } else { Err(self.lacks(right, name)) }
    }

    /// The same on the cluster.
    ///
    /// # Errors
    /// As [`Attempt::require`].
    pub fn require_on_cluster(self, operation: crate::Operation) -> Result<(), Denied> {
        self.require(Right(operation, Resource::Cluster), CLUSTER)
    }

    /// Records that the client lacks this right.
    #[must_use]
    pub fn lacks(self, Right(operation, resource): Right, name: &str) -> Denied {
        let what = match resource {
            Resource::Cluster => "the cluster".to_owned(),
            _ => describe(resource, name),
        };
        self.deny(resource, name, format_args!("lacks the right to {operation:?} for {what}"))
    }

    /// Records a denial. `why` follows the client's principal in a sentence.
    #[must_use]
    pub fn deny(self, resource: Resource, name: &str, why: impl fmt::Display) -> Denied {
        let message = format!("{} {why}", self.caller.who());
        self.record(Class::Denial, describe(resource, name), "denied").detail(&message).write();
        Denied { message, is_passing: false }
    }

    /// Begins to record a change of this resource.
    pub fn change(self, resource: Resource, name: &str) -> Entry {
        self.change_of(describe(resource, name))
    }

    /// The same for something that ACLs do not name, such as a tenant.
    pub fn change_of(self, resource: String) -> Entry {
        self.record(Class::Change, resource, "unknown")
    }

    /// Changes users, rules or quotas, and records each change. Blocks.
    ///
    /// # Errors
    /// As [`crate::Access::change`].
    pub fn change_access(self, changes: Vec<Change>) -> Result<(), ChangeError> {
        let entries = changes.iter().map(|change| {
            let (resource, detail) = describe_change(change);
            self.record(Class::AccessChange, resource, "unknown").detail(detail)
        });
        let entries: Vec<Entry> = entries.collect();
        let changed = self.caller.access().change(changes);
        entries.into_iter().for_each(|entry| entry.end(changed.as_ref().err()));
        changed
    }

    fn record(self, class: Class, resource: String, outcome: &'static str) -> Entry {
        self.caller.entry(class, self.row, resource, outcome)
    }
}

fn describe(resource: Resource, name: &str) -> String {
    match resource {
        Resource::Cluster => resource.name().to_owned(),
        _ => format!("{} {}", resource.name(), audit::cut(name)),
    }
}

/// The resource and the detail of a change. Nothing of a credential but its mechanism.
fn describe_change(change: &Change) -> (String, String) {
    let quota = |entity: &crate::Entity| {
        let part = |kind: &str, who: &Option<Who>| match who {
            None => String::new(),
            Some(Who::Default) => format!(" default {kind}"),
            Some(Who::Named(name)) => format!(" {kind} {name}"),
        };
        format!("quota of{}{}", part("user", &entity.user), part("client id", &entity.client_id))
    };
    match change {
        Change::AddCredential(name, it) => {
            (describe(Resource::User, name), format!("set {}", it.mechanism().name()))
        }
        Change::RemoveCredential(name, it) => {
            (describe(Resource::User, name), format!("remove {}", it.name()))
        }
        Change::AddRule(it) => (describe(it.resource, &it.name), format!("add ACL: {it}")),
        Change::RemoveRule(it) => (describe(it.resource, &it.name), format!("remove ACL: {it}")),
        Change::SetQuota(of, limit, rate) => (quota(of), format!("set {}={rate}", limit.name())),
        Change::RemoveQuota(of, limit) => (quota(of), format!("remove {}", limit.name())),
    }
}
