//! Who is at the other end of a connection, and what they may do. Owns what is remembered of the rules.

use std::collections::HashMap;
use std::fmt;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use thetis_types::Currency;

use crate::audit::{Class, Entry, Event, cut};
use crate::rights::{Effect, Right, Row};
use crate::rules::{CLUSTER, Holders, Verdict};
use crate::subject::canonical;
use crate::{
    ANONYMOUS, Access, Attempt, Groups, Limit, Meter, Operation, Operations, Permission, Resource,
};

/// Bytes that a connection uses to remember what it may do.
const KNOWN_BYTES_MAX: usize = 128 << 10;

/// What remembering a resource takes besides its name.
const KNOWN_ENTRY_BYTES: usize = 64;

/// A user as rules name it.
#[must_use]
pub fn principal_of(user: &str) -> String {
    format!("User:{user}")
}

/// A user at an address.
struct Party {
    user: String,
    holders: Holders,
    /// Whether the settings let it do everything.
    is_super: bool,
}

impl Party {
    fn new(access: &Access, user: &str, groups: Groups, host: &str) -> Party {
        let (principal, supers) = (principal_of(user), &access.settings.super_users);
        Party {
            user: user.to_owned(),
            is_super: supers.contains(&*canonical(&principal))
                || supers.iter().any(|it| groups.fit(it, Permission::Allow)),
            holders: Holders::of(principal, groups, host),
        }
    }

    fn is_free(&self, access: &Access) -> bool {
        self.is_super || access.is_admin(&self.user)
    }
}

/// Who decides what a client may do.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Trust {
    Rules,
    /// It may do everything.
    Full,
    /// The same, and what it does is not recorded: the node that a client asks does that.
    Node,
}

/// One client.
pub struct Caller {
    access: Arc<Access>,
    own: Party,
    /// The proxy through which it is connected. Both need each right.
    proxy: Option<Party>,
    host: String,
    trust: Trust,
    groups_hash: u64,
    /// The mark of the password with which it has logged in, if the node could not tell that this was the current one.
    unconfirmed_password: Option<Vec<u8>>,
    known: Mutex<Known>,
}

/// What the rules of one generation say.
#[derive(Default)]
struct Known {
    generation: u64,
    verdicts: HashMap<Resource, HashMap<String, Verdict>>,
    bytes: usize,
}

impl Caller {
    /// The client that has proved to be `user`, connected from the address `host`.
    #[must_use]
    pub fn new(access: &Arc<Access>, user: &str, host: String) -> Caller {
        Caller::in_groups(access, user, Groups::default(), host)
    }

    /// The same for a client that may have shown a token.
    #[must_use]
    pub fn in_groups(access: &Arc<Access>, user: &str, groups: Groups, host: String) -> Caller {
        let mut hasher = DefaultHasher::new();
        groups.hash(&mut hasher);
        let has_password = !groups.are_from_token && access.has_stored_password(user);
        let is_unconfirmed = has_password && access.currency() != Currency::Current;
        Caller {
            access: Arc::clone(access),
            unconfirmed_password: is_unconfirmed.then(|| access.password_mark(user)).flatten(),
            groups_hash: if groups.are_absent() { 0 } else { hasher.finish() },
            own: Party::new(access, user, groups, &host),
            proxy: None,
            host,
            trust: if access.settings.obeys_rules { Trust::Rules } else { Trust::Full },
            known: Mutex::default(),
        }
    }

    /// Another node, or the node itself. It may do everything.
    #[must_use]
    pub fn free(access: &Arc<Access>) -> Caller {
        Caller { trust: Trust::Node, ..Caller::new(access, ANONYMOUS, String::new()) }
    }

    /// The same client, which may do everything.
    #[must_use]
    pub fn unrestricted(self) -> Caller {
        Caller { trust: Trust::Full, ..self }
    }

    /// The same client behind a proxy that has proved to be `user`.
    #[must_use]
    pub fn through(self, user: &str, groups: Groups) -> Caller {
        let proxy = Party::new(&self.access, user, groups, &self.host);
        Caller { proxy: Some(proxy), known: Mutex::default(), ..self }
    }

    /// Its user, such as `alice`.
    #[must_use]
    pub fn user(&self) -> &str {
        &self.own.user
    }

    /// The address that it is connected from.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Who it is, such as `User:alice`.
    #[must_use]
    pub fn principal(&self) -> &str {
        &self.own.holders.principal
    }

    /// Whether `principal` is its own, or that of a group that it is known to be in.
    #[must_use]
    pub fn is(&self, principal: &str) -> bool {
        principal == self.principal() || self.groups().fit(principal, Permission::Allow)
    }

    /// Its groups.
    #[must_use]
    pub fn groups(&self) -> &Groups {
        &self.own.holders.groups
    }

    /// The same for a message that a node of 0.4.0 could not read with them.
    #[must_use]
    pub fn groups_for_nodes(&self) -> Groups {
        if self.access.has_old_nodes() { Groups::default() } else { self.groups().clone() }
    }

    /// Its try at the operation of a row.
    #[must_use]
    pub fn attempt(&self, row: &'static Row) -> Attempt<'_> {
        Attempt { caller: self, row }
    }

    /// Whether it may do everything, whatever the rules say.
    #[must_use]
    pub fn is_free(&self) -> bool {
        self.trust != Trust::Rules || self.parties().all(|it| it.is_free(&self.access))
    }

    /// Whether the node may have missed that the client has lost its password, or the right to an operation. A request that
    /// waits for the metadata or for another node would be carried out as soon as that is back.
    #[must_use]
    pub fn may_be_outdated(&self, operation: impl FnOnce() -> &'static Row) -> bool {
        let user = &self.own.user;
        let depends_on_metadata = !self.is_free()
            || self.unconfirmed_password.is_some()
            || (self.trust != Trust::Node && self.access.has_stored_password(user));
        if !depends_on_metadata {
            return false;
        }
        let is_replaced = || {
            self.unconfirmed_password.is_some()
                && self.unconfirmed_password != self.access.password_mark(user)
        };
        let is_about_records = |Right(it, resource): &Right| {
            *resource == Resource::Topic && matches!(it, Operation::Read | Operation::Write)
        };
        match self.access.currency() {
            _ if is_replaced() => true,
            Currency::Current => false,
            // Clients that need no metadata must outlast it.
            Currency::Unsure => operation().effect == Effect::Changes,
            Currency::CutOff => {
                let row = operation();
                row.effect == Effect::Changes || row.needs.iter().any(is_about_records)
            }
            Currency::Behind => !operation().needs.is_empty(),
        }
    }

    /// Changes whenever what the client may do can have changed, also by a new login with other groups.
    #[must_use]
    pub fn generation(&self) -> u64 {
        if self.trust == Trust::Rules {
            self.access.await_informed();
        }
        self.access.generation() ^ self.groups_hash
    }

    /// Waits until the generation is another than `seen`; for ever if rules do not apply. Cancel safe.
    pub async fn changed(&self, seen: u64) {
        if self.trust != Trust::Rules {
            return std::future::pending().await;
        }
        loop {
            let changed = self.access.changed.listen();
            if self.generation() != seen {
                return;
            }
            changed.await;
        }
    }

    /// Whether anybody has a quota.
    #[must_use]
    pub fn has_quotas(&self) -> bool {
        self.access.has_quotas.load(Ordering::Relaxed)
    }

    /// By what is counted that it sends or takes with this client id, if it has a quota.
    #[must_use]
    pub fn meter(&self, limit: Limit, client_id: &str) -> Option<Arc<Meter>> {
        self.access.meters.of(&self.access.state.read().quotas, limit, &self.own.user, client_id)
    }

    /// Whether it may do this with the resource of this name.
    #[must_use]
    pub fn may(&self, operation: Operation, resource: Resource, name: &str) -> bool {
        self.operations(resource, name).has(operation)
    }

    /// Whether it may do this with the cluster as a whole.
    #[must_use]
    pub fn may_all(&self, operation: Operation) -> bool {
        self.may(operation, Resource::Cluster, CLUSTER)
    }

    /// Whether a rule denies it this, which is more than that none allows it.
    #[must_use]
    pub fn is_denied(&self, operation: Operation, resource: Resource, name: &str) -> bool {
        self.verdict(resource, name).denied.has(operation)
    }

    /// Whether there may be a resource of this kind with which it may do this.
    #[must_use]
    pub fn may_with_any(&self, operation: Operation, resource: Resource) -> bool {
        self.restricted()
            .inspect(|_| self.access.await_informed())
            .all(|it| self.access.state.read().rules.may_with_any(&it.holders, resource, operation))
    }

    /// All that it may do with the resource of this name.
    #[must_use]
    pub fn operations(&self, resource: Resource, name: &str) -> Operations {
        self.verdict(resource, name).allowed
    }

    fn verdict(&self, resource: Resource, name: &str) -> Verdict {
        if self.trust != Trust::Rules {
            return Verdict::FREE;
        }
        // Before the rules are looked at: they may be newer than it says, never older.
        let generation = self.generation();
        let mut known = self.known.lock();
        if known.generation != generation {
            *known = Known { generation, ..Known::default() };
        }
        if let Some(verdict) = known.verdicts.get(&resource).and_then(|names| names.get(name)) {
            return *verdict;
        }
        let of = |it: &Party| self.access.state.read().rules.verdict(&it.holders, resource, name);
        let verdict = self.restricted().map(of).fold(Verdict::FREE, Verdict::and);
        // What does not fit is looked up each time, which costs a few hashes.
        let bytes = known.bytes + KNOWN_ENTRY_BYTES + name.len();
        if bytes <= KNOWN_BYTES_MAX {
            known.verdicts.entry(resource).or_default().insert(name.to_owned(), verdict);
            known.bytes = bytes;
        }
        verdict
    }

    fn parties(&self) -> impl Iterator<Item = &Party> {
        std::iter::once(&self.own).chain(&self.proxy)
    }

    /// Those of the client and its proxy that rules apply to.
    fn restricted(&self) -> impl Iterator<Item = &Party> {
        self.parties().filter(|it| self.trust == Trust::Rules && !it.is_free(&self.access))
    }

    pub(crate) fn access(&self) -> &Access {
        &self.access
    }

    /// The subject of a sentence about a right that it lacks.
    pub(crate) fn who(&self) -> String {
        let note = match self.groups().are_incomplete {
            true => {
                " (whose groups are not all known, so every group's DENY applies; use a token that lists them, or see access.token_omits_empty_groups)"
            }
            false => "",
        };
        let proxy = self.proxy.as_ref().map(|it| format!(" or its proxy {}", it.holders.principal));
        format!("{}{note}{}", self.principal(), proxy.unwrap_or_default())
    }

    /// A line of the audit trail about it.
    pub(crate) fn entry(
        &self,
        class: Class,
        row: &Row,
        resource: String,
        outcome: &'static str,
    ) -> Entry {
        let event = || Event {
            class,
            protocol: row.protocol,
            user: cut(&self.own.user).to_owned(),
            proxy: self.proxy.as_ref().map(|it| it.user.clone()),
            has_token: self.groups().are_from_token,
            address: self.host.clone(),
            operation: row.name,
            resource,
            outcome,
            detail: String::new(),
        };
        Entry((self.trust != Trust::Node).then(|| (self.access.audit.clone(), event())))
    }
}

impl fmt::Debug for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} from {}", self.principal(), self.host)
    }
}

#[cfg(test)]
impl Caller {
    /// Bytes of the names that it remembers.
    pub(crate) fn remembered_bytes(&self) -> usize {
        self.known.lock().verdicts.values().flat_map(HashMap::keys).map(String::len).sum()
    }
}
