//! Who may do what on a node, whatever protocol they speak: users with their credentials, rules (ACLs) and quotas.
//!
//! ```text
//!  front: "alice says this password"  -> Login, scram::Exchange -> a user
//!  front: "may she write to orders?"  -> Attempt -> the row in `rights`, Rules
//!  front: add a user, a rule          -> Access::change -> metadata -> the other nodes' Access
//!  logins, denials, changes           -> audit -> the log
//! ```
//!
//! A connection has one [`Caller`], which remembers what it was told until a rule changes. So a request costs a look
//! into a map, and nothing where there are no rules to obey.
//!
//! The records are described in docs/formats/access.md.

mod attempt;
pub mod audit;
mod caller;
mod credential;
mod groups;
mod login;
mod passwords;
mod quota;
mod record;
pub mod rights;
mod rules;
pub mod scram;
mod state;
mod subject;
mod token;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use audit::Audit;
use event_listener::Event;
use parking_lot::{Mutex, RwLock};
use passwords::Passwords;
use quota::Meters;
use thetis_meta::{Key, MetaError, MetaStore, Wake, Watch, write_all};
use thetis_types::clock::Entropy;
use thetis_types::{Currency, map_of, set_of, thread};

pub use attempt::{Attempt, Denied};
pub use caller::{Caller, principal_of};
pub use credential::{Credential, ITERATIONS_DEFAULT, ITERATIONS_MAX, ITERATIONS_MIN, Mechanism};
pub use groups::{GROUP_PREFIX, Groups, group_in};
pub use login::{Login, PasswordError};
pub use quota::{Entity, Limit, Meter, Quotas, Who};
pub use record::{Change, rule_in};
pub use rules::{
    ANY_NAME, ANY_USER, CLUSTER, Operation, Operations, Pattern, Permission, RESCUED_SUFFIX,
    Resource, Rule, Rules, canonical_host,
};
pub use state::{NAME_BYTES_MAX, State, Users};
pub use subject::as_java_spells;
pub use token::{Bearer, Issuer, KeySet, Mapping, TokenError, TokenSecret};

/// The longest time between two looks for changes of other nodes; a change wakes earlier.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// A follower reads changed records one by one while they are at most so many, or one in so many of all.
const FEW: usize = 32;

/// Who a client is that does not say.
pub const ANONYMOUS: &str = "ANONYMOUS";

/// What the node's settings say about access.
#[derive(Clone, Default)]
pub struct Settings {
    /// A user who needs no record: name and password. May do everything.
    pub admin: Option<(String, String)>,
    /// Whose tokens users may show instead of a password.
    pub issuer: Option<Issuer>,
    /// Principals who may do everything, such as `User:alice`.
    pub super_users: BTreeSet<String>,
    /// Principals of Pulsar proxies, which act for other users.
    pub proxies: BTreeSet<String>,
    /// Whether clients may do only what rules allow.
    pub obeys_rules: bool,
    /// Whether everybody may do everything with what no rule is about.
    pub allows_without_rules: bool,
    /// Whether the sources of links put the same clients into the same groups.
    pub links_share_groups: bool,
    /// Tells whether the cluster may have nodes of 0.4.0 or earlier, which know no groups.
    pub has_old_nodes: Option<Arc<dyn Fn() -> bool + Send + Sync>>,
    /// Tells whether this node has the changes of the others. May block for a moment, to make sure.
    pub currency: Option<Arc<dyn Fn() -> Currency + Send + Sync>>,
    /// Tells which topic a name belongs to.
    pub topic_of: Option<TopicOf>,
}

/// Returns the existing topic that has this name, or a partition of this name.
pub type TopicOf = Arc<dyn Fn(&str) -> Option<String> + Send + Sync>;

/// Why users, rules or quotas were not changed.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// A limit forbids it; nothing was changed.
    #[error("{0}")]
    Limit(String),
    /// Metadata failed; some of the changes may have been made. They can be repeated.
    #[error(transparent)]
    Meta(#[from] MetaError),
}

type Announcer = Box<dyn Fn(&[Key]) + Send + Sync>;

/// Users and rules of a node, which follow those of its cluster.
pub struct Access {
    meta: Arc<dyn MetaStore>,
    entropy: Arc<dyn Entropy>,
    settings: Settings,
    /// The user of the settings, whose password is not kept.
    admin: RwLock<Users>,
    /// Its password, hashed alike on all nodes.
    admin_mark: RwLock<Vec<u8>>,
    /// What the password of a user that there is not is compared with, so that it takes as long.
    decoy: Credential,
    passwords: Arc<Passwords>,
    audit: Arc<Audit>,
    /// Changed in place, unless somebody holds on to it.
    state: RwLock<Arc<State>>,
    meters: Meters,
    has_quotas: AtomicBool,
    /// The last result of [`Access::currency`].
    seen_currency: AtomicU8,
    /// Rises with each change of rules, quotas or that result.
    generation: AtomicU64,
    /// Tells of that.
    changed: Event,
    /// Held from a read or write of metadata until `state` shows it, so that an older record never replaces a newer one.
    reading: Mutex<()>,
    announcer: OnceLock<Announcer>,
}

impl Access {
    /// Reads the users and rules in `meta`.
    ///
    /// # Errors
    /// Metadata failed, or has records that this release does not understand.
    pub fn open(
        meta: Arc<dyn MetaStore>,
        entropy: Arc<dyn Entropy>,
        mut settings: Settings,
    ) -> Result<Arc<Access>, MetaError> {
        let decoy = Credential::new(Mechanism::Sha512, &nonce(&*entropy), &*entropy);
        let admin = settings.admin.take();
        for principals in [&mut settings.super_users, &mut settings.proxies] {
            *principals = set_of(principals.iter().map(|it| subject::canonical(it).into_owned()));
        }
        let access = Access {
            passwords: Passwords::new(&nonce(&*entropy)),
            audit: Arc::default(),
            meta,
            entropy,
            settings,
            admin: RwLock::default(),
            decoy,
            state: RwLock::default(),
            meters: Meters::default(),
            has_quotas: AtomicBool::new(false),
            seen_currency: AtomicU8::new(Currency::Current as u8),
            generation: AtomicU64::new(0),
            changed: Event::new(),
            reading: Mutex::default(),
            announcer: OnceLock::new(),
            admin_mark: RwLock::default(),
        };
        access.set_admin(admin);
        access.read()?;
        Ok(Arc::new(access))
    }

    /// Replaces the user of the settings: name and password.
    pub fn set_admin(&self, admin: Option<(String, String)>) {
        let users = admin.map(|(name, password)| {
            *self.admin_mark.write() = Credential::mark_of(&name, &password);
            let credential = |it| (it, Credential::new(it, &password, &*self.entropy));
            (name, Mechanism::ALL.map(credential).into())
        });
        *self.admin.write() = map_of(users);
        self.announce();
    }

    /// Whether this is the user of the settings.
    #[must_use]
    pub fn is_admin(&self, user: &str) -> bool {
        self.admin.read().contains_key(user)
    }

    /// Whether this user is a Pulsar proxy.
    #[must_use]
    pub fn is_proxy(&self, user: &str) -> bool {
        self.settings.proxies.contains(&*subject::canonical(&principal_of(user)))
    }

    fn has_password(&self, user: &str) -> bool {
        self.is_admin(user) || self.state.read().users.contains_key(user)
    }

    fn has_stored_password(&self, user: &str) -> bool {
        self.state.read().users.contains_key(user) && !self.is_admin(user)
    }

    /// Whether it is a super user, or an ALLOW names it.
    fn has_own_rights(&self, user: &str) -> bool {
        let principal = principal_of(user);
        let allows = |it: &Rule| it.permission == Permission::Allow && it.principal == principal;
        self.settings.super_users.contains(&principal) || self.state.read().rules.iter().any(allows)
    }

    /// The groups of a user whom a proxy names. The proxy does not say which groups a token had.
    #[must_use]
    pub fn groups_behind_proxy(&self, user: &str) -> Groups {
        let may_have_both = self
            .issuer()
            .is_some_and(|it| it.mapping.user_claim == "sub" || it.mapping.trusts(user));
        let are_incomplete = self.reads_groups() && (may_have_both || !self.has_password(user));
        Groups { are_incomplete, ..Groups::default() }
    }

    fn reads_groups(&self) -> bool {
        self.issuer().is_some_and(|it| !it.mapping.group_claims.is_empty())
    }

    /// Whether [`Access::state`] has the changes of other nodes. May block for a moment, to make sure.
    #[must_use]
    pub fn currency(&self) -> Currency {
        let currency = self.settings.currency.as_ref().map_or(Currency::Current, |ask| ask());
        // Producers, consumers and waiting reads are judged again only when the generation rises.
        if self.seen_currency.load(Ordering::Acquire) != currency as u8 {
            self.announce();
            self.seen_currency.store(currency as u8, Ordering::Release);
        }
        currency
    }

    /// Refuses to list rules that may be outdated. A link or a reconciler would take an old list for a change.
    ///
    /// # Errors
    /// The reason, in words for the client, who can retry.
    pub fn check_listable(&self) -> Result<(), &'static str> {
        match self.currency() {
            Currency::Current => Ok(()),
            _ => Err(
                "this node has lost contact with the cluster, and may not know the current ACLs",
            ),
        }
    }

    /// Lets a node that was paused catch up. [`Attempt::check_informed`] decides what one does that has not.
    fn await_informed(&self) {
        let _ = self.currency();
    }

    fn has_old_nodes(&self) -> bool {
        self.settings.has_old_nodes.as_ref().is_some_and(|has| has())
    }

    /// Whether a rule for a group means on all nodes what it means at the source of a link.
    #[must_use]
    pub fn shares_groups_with_links(&self) -> bool {
        self.settings.links_share_groups && self.reads_groups() && !self.has_old_nodes()
    }

    /// Has this node take over what others change, for as long as it has any use for that.
    pub fn follow(self: &Arc<Access>) {
        let access = Arc::downgrade(self);
        let follow = move || follow(&access);
        if let Err(error) = thread::Builder::new().name("access".to_owned()).spawn(follow) {
            tracing::error!(%error, "changes of users and rules on other nodes will not be seen");
        }
    }

    /// Users and rules at this moment. Drop it soon: a change that comes meanwhile has to copy them all.
    #[must_use]
    pub fn state(&self) -> Arc<State> {
        Arc::clone(&self.state.read())
    }

    /// Rises whenever rules, quotas or the [currency](Access::currency) can have changed.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Whether clients may do only what rules allow.
    #[must_use]
    pub fn obeys_rules(&self) -> bool {
        self.settings.obeys_rules
    }

    /// Whether there is anybody who can log in.
    #[must_use]
    pub fn has_users(&self) -> bool {
        self.issuer().is_some()
            || !self.admin.read().is_empty()
            || !self.state.read().users.is_empty()
    }

    /// Whose tokens users may show instead of a password.
    #[must_use]
    pub fn issuer(&self) -> Option<&Issuer> {
        self.settings.issuer.as_ref()
    }

    /// A secret that changes with the password of a user, and is the same on all nodes and after a restart. None if there is no
    /// such user.
    #[must_use]
    pub fn password_mark(&self, user: &str) -> Option<Vec<u8>> {
        if self.admin.read().contains_key(user) {
            return Some(self.admin_mark.read().clone());
        }
        let state = self.state.read();
        Some(state.users.get(user)?.values().flat_map(|it| it.server_key.clone()).collect())
    }

    /// By what a user is known who authenticates in this way. That of the settings goes before one in metadata.
    #[must_use]
    pub fn credential(&self, user: &str, mechanism: Mechanism) -> Option<Credential> {
        let of = |users: &Users| Some(users.get(user)?.get(&mechanism).cloned());
        let of_admin = of(&self.admin.read());
        of_admin.or_else(|| {
            self.await_informed();
            of(&self.state.read().users)
        })?
    }

    /// A text that nobody can guess.
    #[must_use]
    pub fn nonce(&self) -> String {
        nonce(&*self.entropy)
    }

    /// Makes changes, which hold on this node at once and on others a moment later. A client's go through
    /// [`Attempt::change_access`], which records them. Blocks.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub fn change(&self, changes: Vec<Change>) -> Result<(), ChangeError> {
        for change in &changes {
            if let Change::AddRule(rule) = change {
                self.check_enforceable(rule)?;
            }
        }
        self.copy(changes)
    }

    /// Refuses a new rule that some or all nodes would ignore.
    ///
    /// # Errors
    /// [`ChangeError::Limit`].
    pub fn check_enforceable(&self, rule: &Rule) -> Result<(), ChangeError> {
        if self.state.read().rules.contains(rule) {
            return Ok(());
        }
        if rule.permission == Permission::Deny {
            rule.check_effect()
                .and_then(|()| self.check_spelling(rule))
                .map_err(ChangeError::Limit)?;
        }
        if let Some(name) = rule.meant_group() {
            let why = format!(
                "{:?} names nobody, so no ACL was changed; write Group:{name}",
                rule.principal
            );
            return Err(ChangeError::Limit(why));
        }
        if group_in(&rule.principal).is_some() && self.has_old_nodes() {
            return Err(ChangeError::Limit(format!(
                "nodes before 0.5.0 would ignore an ACL for {}, so no ACL was changed; upgrade all nodes, and run `thetis cluster upgrade`",
                rule.principal
            )));
        }
        Ok(())
    }

    /// [`Rule::check_spelling`] against the topics that exist.
    ///
    /// # Errors
    /// The reason, in words for the client.
    pub fn check_spelling(&self, rule: &Rule) -> Result<(), String> {
        rule.check_spelling(&|name| self.settings.topic_of.as_ref()?(name))
    }

    /// [`Access::change`] for a link, which also stores rules that not all nodes enforce, and does not rely on them.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub fn copy(&self, changes: Vec<Change>) -> Result<(), ChangeError> {
        let reading = self.reading.lock();
        self.state.read().check_room(&changes).map_err(ChangeError::Limit)?;
        let writes = Vec::from_iter(changes.iter().cloned().map(Change::into_write));
        let keys = Vec::from_iter(writes.iter().map(|it| it.key.clone()));
        if let Err(error) = write_all(&*self.meta, writes) {
            drop(reading);
            // Only metadata knows which of them were made. If it cannot tell, the first error says why.
            let _ = self.read();
            return Err(error.into());
        }
        self.apply(changes);
        drop(reading);
        self.announcer.get().inspect(|announce| announce(&keys));
        Ok(())
    }

    /// Has [`Access::change`] call `announce` with the keys that it has written, for [`Access::take_over`] on the other nodes.
    /// Returns the prefix of those keys. Only the first call counts.
    pub fn announce_with(&self, announce: impl Fn(&[Key]) + Send + Sync + 'static) -> Key {
        self.announcer.get_or_init(|| Box::new(announce));
        record::all()
    }

    /// Takes over the changes of other nodes now. Reads all records.
    ///
    /// # Errors
    /// Metadata failed, or has records that this release does not understand.
    pub fn read(&self) -> Result<(), MetaError> {
        let _reading = self.reading.lock();
        let rules = Rules::new(self.settings.allows_without_rules);
        let mut state = State { rules, ..State::default() };
        for change in record::read_all(&*self.meta)? {
            state.apply(change);
        }
        self.has_quotas.store(!state.quotas.is_empty(), Ordering::Relaxed);
        let old = std::mem::replace(&mut *self.state.write(), Arc::new(state));
        self.announce();
        // Outside the lock: freeing many rules takes a while.
        drop(old);
        Ok(())
    }

    /// The same for the rules with one name. Reads only those.
    ///
    /// # Errors
    /// As [`Access::read`].
    pub fn read_rules(
        &self,
        resource: Resource,
        pattern: Pattern,
        name: &str,
    ) -> Result<(), MetaError> {
        let _reading = self.reading.lock();
        let stored = set_of(record::read_rules(&*self.meta, resource, pattern, name)?);
        let is_gone =
            |it: &&Rule| (it.resource, it.pattern) == (resource, pattern) && !stored.contains(it);
        let gone = Vec::from_iter(self.state.read().rules.named(name).filter(is_gone).cloned());
        let gone = gone.into_iter().map(Change::RemoveRule);
        self.apply(gone.chain(stored.into_iter().map(Change::AddRule)).collect());
        Ok(())
    }

    /// Takes over what `watch` has seen change.
    fn catch_up(&self, watch: &Watch) -> Result<(), MetaError> {
        watch.take_keys().map_or_else(|| self.read(), |keys| self.take_over(&Vec::from_iter(keys)))
    }

    /// Reads the records that another node has changed. Their keys are without the common prefix.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn take_over(&self, keys: &[Key]) -> Result<(), MetaError> {
        let count = {
            let State { users, rules, quotas } = &**self.state.read();
            users.len() + rules.count() + quotas.len()
        };
        if keys.len() > FEW.max(count / FEW) {
            return self.read();
        }
        let _reading = self.reading.lock();
        // All at once: a rule that allows must not hold without the one that denies and was made with it.
        let changes = keys.iter().filter_map(|key| record::read_one(&*self.meta, key).transpose());
        self.apply(changes.collect::<Result<_, _>>()?);
        Ok(())
    }

    fn apply(&self, changes: Vec<Change>) {
        if changes.is_empty() {
            return;
        }
        let mut locked = self.state.write();
        let state = Arc::make_mut(&mut *locked);
        let mut matters = false;
        for change in changes {
            matters |= state.apply(change);
        }
        self.has_quotas.store(!state.quotas.is_empty(), Ordering::Relaxed);
        drop(locked);
        if matters {
            self.announce();
        }
    }

    /// Has connections look at their rights again.
    pub fn announce(&self) {
        self.generation.fetch_add(1, Ordering::Release);
        self.changed.notify(usize::MAX);
    }
}

impl fmt::Debug for Access {
    /// Nothing of the users.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Access(..)")
    }
}

fn nonce(entropy: &dyn Entropy) -> String {
    format!("{:016x}{:016x}", entropy.next_u64(), entropy.next_u64())
}

/// Reads what has changed in metadata, until the node is done with it.
fn follow(access: &Weak<Access>) {
    let (mut watch, mut was_behind) = (None, false);
    while let Some(access) = access.upgrade() {
        let is_behind = access.currency() == Currency::Behind;
        if is_behind && !was_behind {
            access.announce();
        }
        was_behind = is_behind;
        // A new watch does not know what has changed, so everything is read.
        let open = watch.take().map_or_else(|| access.meta.watch(&record::all()), Ok);
        let caught_up = match open {
            Ok(open) => access.catch_up(&open).map(|()| Some(open)),
            Err(_) => access.read().map(|()| None),
        };
        drop(access);
        match caught_up {
            Ok(Some(open)) if open.wait(LOOK_EVERY) == Some(Wake::Closed) => {}
            Ok(Some(open)) => watch = Some(open),
            Ok(None) => thread::sleep(LOOK_EVERY),
            Err(error) => {
                tracing::warn!(%error, "could not read users and rules");
                thread::sleep(LOOK_EVERY);
            }
        }
    }
}

#[cfg(test)]
mod tests;
