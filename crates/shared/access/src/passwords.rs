//! Checks passwords. A check takes milliseconds of a processor, and anybody can ask for one, so checks run on a few threads
//! of their own, and addresses take turns. Owns those threads, and which passwords were right lately.

use std::collections::{HashMap, VecDeque};
use std::num::NonZeroUsize;
use std::sync::{Arc, OnceLock, Weak};

use event_listener::Event;
use parking_lot::Mutex;
use ring::hmac;
use subtle::ConstantTimeEq as _;
use thetis_types::thread;

use crate::Credential;

/// Bytes of a password that is checked.
pub(crate) const PASSWORD_BYTES_MAX: usize = 16 << 10;

/// One processor in so many may hash passwords.
const PROCESSORS_PER_THREAD: usize = 4;

/// Threads that wait for a check, in all and for one address. The node needs most of its blocking threads for other work.
const BLOCKED_MAX: usize = 256;
const BLOCKED_PER_HOST_MAX: usize = 128;

/// Users at addresses whose password is remembered.
const REMEMBERED_MAX: usize = 10_000;

/// What a client says, and the credential to compare it with.
pub(crate) struct Claim {
    pub(crate) user: String,
    pub(crate) host: String,
    pub(crate) password: String,
    pub(crate) credential: Credential,
}

/// A check that has been asked for. It is skipped if nobody waits for it any more.
pub(crate) struct Check {
    claim: Claim,
    is_right: OnceLock<bool>,
    done: Event,
}

impl Check {
    /// Cancel safe.
    pub(crate) async fn outcome(&self) -> bool {
        loop {
            let done = self.done.listen();
            if let Some(is_right) = self.is_right.get() {
                return *is_right;
            }
            done.await;
        }
    }

    fn finish(&self, is_right: bool) {
        self.is_right.get_or_init(|| is_right);
        self.done.notify(usize::MAX);
    }
}

/// The checks that wait, by address.
#[derive(Default)]
struct Queue {
    waiting: HashMap<String, VecDeque<Weak<Check>>>,
    /// The keys of `waiting`, in the order of their turns.
    turns: VecDeque<String>,
    threads: usize,
}

impl Queue {
    fn push(&mut self, check: &Arc<Check>) {
        let host = &check.claim.host;
        let own = self.waiting.entry(host.clone()).or_default();
        if own.is_empty() {
            self.turns.push_back(host.clone());
        }
        own.push_back(Arc::downgrade(check));
    }

    fn pop(&mut self) -> Option<Arc<Check>> {
        loop {
            let host = self.turns.pop_front()?;
            let own = self.waiting.get_mut(&host)?;
            let check = std::iter::from_fn(|| own.pop_front()).find_map(|it| it.upgrade());
            if own.is_empty() {
                self.waiting.remove(&host);
            } else {
                self.turns.push_back(host);
            }
            if check.is_some() {
                return check;
            }
        }
    }
}

pub(crate) struct Passwords {
    queue: Mutex<Queue>,
    threads_max: usize,
    /// The threads that wait, by address.
    blocked: Mutex<HashMap<String, usize>>,
    /// Keyed hashes of right passwords, by user and address: HTTP clients send theirs with every request. A user who has logged
    /// in before thus waits behind no stranger, and a stranger at another address cannot use the quick answer for guessing.
    remembered: Mutex<HashMap<(String, String), hmac::Tag>>,
    key: hmac::Key,
}

impl Passwords {
    /// `secret` is known to nobody else.
    pub(crate) fn new(secret: &str) -> Arc<Passwords> {
        let processors = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        Arc::new(Passwords {
            queue: Mutex::default(),
            threads_max: processors.div_ceil(PROCESSORS_PER_THREAD),
            blocked: Mutex::default(),
            remembered: Mutex::default(),
            key: hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()),
        })
    }

    pub(crate) fn start(self: &Arc<Self>, claim: Claim) -> Arc<Check> {
        let check = Arc::new(Check { claim, is_right: OnceLock::new(), done: Event::new() });
        if self.remembers(&check.claim) {
            check.finish(true);
            return check;
        }
        let mut queue = self.queue.lock();
        queue.push(&check);
        if queue.threads < self.threads_max {
            let passwords = Arc::clone(self);
            match thread::Builder::new().name("passwords".into()).spawn(move || passwords.work()) {
                Ok(_) => queue.threads += 1,
                Err(error) if queue.threads == 0 => {
                    tracing::error!(%error, "no thread can check a password");
                    check.finish(false);
                }
                Err(_) => {}
            }
        }
        check
    }

    /// Blocks until a password is checked. `None` if too many threads do so already.
    pub(crate) fn wait_for(self: &Arc<Self>, claim: Claim) -> Option<bool> {
        if self.remembers(&claim) {
            return Some(true);
        }
        let host = claim.host.clone();
        let mut blocked = self.blocked.lock();
        if blocked.values().sum::<usize>() >= BLOCKED_MAX
            || blocked.get(&host).is_some_and(|own| *own >= BLOCKED_PER_HOST_MAX)
        {
            return None;
        }
        *blocked.entry(host.clone()).or_default() += 1;
        drop(blocked);
        let is_right = *self.start(claim).is_right.wait();
        let mut blocked = self.blocked.lock();
        blocked.entry(host).and_modify(|own| *own -= 1);
        blocked.retain(|_, own| *own > 0);
        Some(is_right)
    }

    /// Runs checks until none waits.
    fn work(&self) {
        loop {
            let mut queue = self.queue.lock();
            let Some(check) = queue.pop() else {
                queue.threads -= 1;
                return;
            };
            drop(queue);
            let claim = &check.claim;
            // Many clients of one user often connect at once.
            let is_right = self.remembers(claim) || claim.credential.accepts(&claim.password);
            if is_right {
                self.remember(claim);
            }
            check.finish(is_right);
        }
    }

    /// It covers the credential, so a password that was replaced is not remembered.
    fn tag(&self, claim: &Claim) -> hmac::Tag {
        let mut context = hmac::Context::with_key(&self.key);
        context.update(&claim.credential.server_key);
        context.update(claim.password.as_bytes());
        context.sign()
    }

    fn remembers(&self, claim: &Claim) -> bool {
        let tag = self.tag(claim);
        let known = self.remembered.lock().get(&(claim.user.clone(), claim.host.clone())).copied();
        known.is_some_and(|known| known.as_ref().ct_eq(tag.as_ref()).into())
    }

    fn remember(&self, claim: &Claim) {
        let tag = self.tag(claim);
        let mut remembered = self.remembered.lock();
        if remembered.len() >= REMEMBERED_MAX {
            remembered.clear();
        }
        remembered.insert((claim.user.clone(), claim.host.clone()), tag);
    }
}

#[cfg(test)]
mod tests {
    use thetis_types::clock::SeededEntropy;

    use super::*;
    use crate::Mechanism;

    fn credential(password: &str) -> Credential {
        Credential::new(Mechanism::Sha256, password, &SeededEntropy::new(1))
    }

    fn claim(host: &str, password: &str, credential: &Credential) -> Claim {
        let credential = credential.clone();
        Claim { user: "alice".into(), host: host.into(), password: password.into(), credential }
    }

    #[test]
    fn addresses_take_turns_and_a_client_that_has_left_costs_nothing() {
        let (mut queue, credential) = (Queue::default(), credential("secret"));
        let mut checks = Vec::from(["a", "a", "a", "gone", "b"].map(|host| {
            let claim = claim(host, "guess", &credential);
            Arc::new(Check { claim, is_right: OnceLock::new(), done: Event::new() })
        }));
        checks.iter().for_each(|check| queue.push(check));
        checks.remove(3);
        let order = std::iter::from_fn(|| queue.pop()).map(|it| it.claim.host.clone());
        assert_eq!(Vec::from_iter(order), ["a", "b", "a", "a"]);
        assert!(queue.waiting.is_empty());
    }

    #[test]
    fn only_a_known_password_is_accepted_while_all_threads_are_busy() {
        let (passwords, old) = (Passwords::new("key"), credential("secret"));
        assert_eq!(passwords.wait_for(claim("a", "secret", &old)), Some(true));
        passwords.blocked.lock().insert("c".into(), BLOCKED_MAX);
        assert_eq!(passwords.wait_for(claim("a", "secret", &old)), Some(true));
        assert_eq!(passwords.wait_for(claim("a", "guess", &old)), None);
        assert_eq!(passwords.wait_for(claim("b", "secret", &old)), None);
        assert_eq!(passwords.wait_for(claim("a", "secret", &credential("new"))), None);
    }

    #[test]
    fn many_checks_use_few_threads() {
        let (passwords, credential) = (Passwords::new("key"), credential("secret"));
        let start = |_| {
            let check = passwords.start(claim("a", "guess", &credential));
            assert!(passwords.queue.lock().threads <= passwords.threads_max);
            check
        };
        let checks: Vec<_> = (0..passwords.threads_max + 4).map(start).collect();
        assert!(checks.iter().all(|check| !check.is_right.wait()));
    }
}
