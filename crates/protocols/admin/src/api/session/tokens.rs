//! The tokens of sessions (docs/formats/access.md). A token is signed with its user's key in metadata and with the user's
//! password, so every node accepts it, also after a restart. Only the sessions that were ended are stored.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use ring::hmac;
use serde::{Deserialize, Serialize};
use thetis_meta::{Condition, Key, Table, UPDATE_ATTEMPTS_MAX, Version, contended, keyspace};

use crate::Backend;
use crate::api::{Code, Error, Outcome};

const SESSIONS: Table<Record, Box<dyn std::error::Error>> = Table::json(&keyspace::SESSIONS);

/// How long a session lasts.
const LIFE_MS: i64 = 12 * 3_600_000;

/// Ended sessions of a user that have not expired. One more ends all sessions of that user.
const ENDED_MAX: usize = 10_000;

/// How long a node goes by the record that it has read. That bounds how long it accepts an ended session if it missed the call.
const TRUSTED_FOR: Duration = Duration::from_secs(5);

/// The same after a read has failed. That takes seconds, and must not be tried for each request.
const READ_AGAIN_AFTER: Duration = Duration::from_secs(60);

/// How a token begins. The number of its node follows.
const PREFIX: &str = "thetis_";

const SIGNATURE_BYTES: usize = 32;

/// What is kept for the sessions of one user.
#[derive(Clone, Serialize, Deserialize)]
struct Record {
    key: [u8; 32],
    /// When each would have expired, by its number.
    ended: BTreeMap<u64, i64>,
}

/// What a token says.
struct Claim {
    expires_ms: i64,
    number: u64,
    user: String,
}

/// What a node knows of the sessions of users.
#[derive(Default)]
pub struct Sessions {
    /// The records in metadata, each with the time until which it is trusted.
    stored: Mutex<HashMap<String, (Option<Record>, Duration)>>,
    /// For logins while metadata fails, which is when operators need the console most.
    own: Mutex<HashMap<String, Record>>,
}

/// From the system: the node's other random numbers need not be unpredictable.
fn random<T: ring::rand::RandomlyConstructable>() -> Result<T, Error> {
    let random = ring::rand::generate(&ring::rand::SystemRandom::new());
    Ok(random.map_err(Error::ended_badly)?.expose())
}

/// The node that made a token; `None` for a token that is no session's.
pub(crate) fn node_of(token: &str) -> Option<u32> {
    token.strip_prefix(PREFIX)?.split_once('_')?.0.parse().ok()
}

/// Whether a token has expired or lost its user, which any node can tell.
pub(super) fn is_void(backend: &Backend, token: &str) -> bool {
    Claim::parse(token).is_some() && Presented::of(backend, token).is_none()
}

impl Claim {
    /// With the token's signature, which is not checked.
    fn parse(token: &str) -> Option<(Claim, [u8; SIGNATURE_BYTES])> {
        let bytes = URL_SAFE_NO_PAD.decode(token.strip_prefix(PREFIX)?.split_once('_')?.1).ok()?;
        let (signature, rest) = bytes.split_first_chunk()?;
        let (expires_ms, rest) = rest.split_first_chunk()?;
        let (number, user) = rest.split_first_chunk()?;
        let claim = Claim {
            expires_ms: i64::from_be_bytes(*expires_ms),
            number: u64::from_be_bytes(*number),
            user: str::from_utf8(user).ok()?.to_owned(),
        };
        Some((claim, *signature))
    }

    fn bytes(&self) -> Vec<u8> {
        [&self.expires_ms.to_be_bytes()[..], &self.number.to_be_bytes(), self.user.as_bytes()]
            .concat()
    }
}

impl Record {
    fn new() -> Result<Record, Error> {
        Ok(Record { key: random()?, ended: BTreeMap::new() })
    }

    fn signer(&self, password_mark: &[u8]) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &[&self.key, password_mark].concat())
    }

    fn end(&mut self, claim: &Claim, now_ms: i64) -> Result<(), Error> {
        self.ended.retain(|_, expires_ms| now_ms < *expires_ms);
        self.ended.insert(claim.number, claim.expires_ms);
        if self.ended.len() > ENDED_MAX {
            *self = Record::new()?;
        }
        Ok(())
    }

    fn read(backend: &Backend, user: &str) -> Result<Option<(Record, Version)>, Error> {
        let meta = &*backend.catalog.environment().meta;
        SESSIONS.get_versioned(meta, &key(user)).map_err(Error::unavailable)
    }

    /// False if another node was faster.
    fn write(&self, backend: &Backend, user: &str, condition: Condition) -> Result<bool, Error> {
        let write = SESSIONS.put(key(user), self).only_if(condition);
        let outcome = backend.catalog.environment().meta.write(write);
        let unknown = |error| Error::unavailable(error).with_outcome(Outcome::Unknown);
        Ok(outcome.map_err(unknown)?.done().is_some())
    }
}

fn key(user: &str) -> Key {
    SESSIONS.key().text(user)
}

/// A token that has not expired, of a user who exists.
struct Presented {
    claim: Claim,
    signature: [u8; SIGNATURE_BYTES],
    password_mark: Vec<u8>,
}

impl Presented {
    fn of(backend: &Backend, token: &str) -> Option<Presented> {
        let (claim, signature) =
            Claim::parse(token).filter(|(it, _)| backend.now_ms() < it.expires_ms)?;
        Some(Presented {
            password_mark: backend.access.password_mark(&claim.user)?,
            claim,
            signature,
        })
    }

    fn is_signed_with(&self, record: &Record) -> bool {
        hmac::verify(&record.signer(&self.password_mark), &self.claim.bytes(), &self.signature)
            .is_ok()
    }

    fn is_valid_by(&self, record: &Record) -> bool {
        self.is_signed_with(record) && !record.ended.contains_key(&self.claim.number)
    }
}

/// All of these may block.
impl Sessions {
    /// A token for a user whose password was checked, and when it expires.
    pub(super) fn begin(&self, backend: &Backend, user: &str) -> Result<(String, i64), Error> {
        let gone = || Error::new(Code::Unauthenticated, "the user was just deleted");
        let password_mark = backend.access.password_mark(user).ok_or_else(gone)?;
        let signer = match self.stored_or_new(backend, user, &password_mark) {
            Ok(signer) => signer,
            Err(Error { error, .. }) => {
                tracing::warn!(user, error, "a session is valid only until this node stops");
                let new = Record::new()?;
                self.own.lock().entry(user.to_owned()).or_insert(new).signer(&password_mark)
            }
        };
        let (expires_ms, number) = (backend.now_ms() + LIFE_MS, u64::from_be_bytes(random()?));
        let claim = Claim { expires_ms, number, user: user.to_owned() }.bytes();
        let text = URL_SAFE_NO_PAD.encode([hmac::sign(&signer, &claim).as_ref(), &claim].concat());
        Ok((format!("{PREFIX}{}_{text}", backend.node_id()), expires_ms))
    }

    fn stored_or_new(
        &self,
        backend: &Backend,
        user: &str,
        mark: &[u8],
    ) -> Result<hmac::Key, Error> {
        if let Ok(Some(signer)) = self.with_stored(backend, user, |it| it.signer(mark)) {
            return Ok(signer);
        }
        Record::new()?.write(backend, user, Condition::Absent)?;
        self.distrust(user);
        let signer = self.with_stored(backend, user, |it| it.signer(mark))?;
        signer.ok_or_else(|| Error::unavailable("the key for sessions cannot be read"))
    }

    /// The user of a session that this node can tell to be valid.
    pub(super) fn user_of(&self, backend: &Backend, token: &str) -> Result<Option<String>, Error> {
        let Some(token) = Presented::of(backend, token) else { return Ok(None) };
        let user = &token.claim.user;
        let is_own = self.own.lock().get(user).is_some_and(|it| token.is_valid_by(it));
        let is_valid =
            is_own || self.with_stored(backend, user, |it| token.is_valid_by(it))? == Some(true);
        Ok(is_valid.then_some(token.claim.user))
    }

    /// Whether metadata says that a session has ended, whatever its node may still think.
    pub(super) fn has_ended(&self, backend: &Backend, token: &str) -> bool {
        let Some(Presented { claim, .. }) = Presented::of(backend, token) else { return false };
        let ended =
            self.with_stored(backend, &claim.user, |it| it.ended.contains_key(&claim.number));
        matches!(ended, Ok(Some(true)))
    }

    /// Ends a session in metadata. False if it has no key there.
    pub(super) fn end_stored(&self, backend: &Backend, token: &str) -> Result<bool, Error> {
        let Some(token) = Presented::of(backend, token) else { return Ok(false) };
        let user = &token.claim.user;
        if self.own.lock().get(user).is_some_and(|it| token.is_signed_with(it)) {
            return Ok(false);
        }
        for _ in 0..UPDATE_ATTEMPTS_MAX {
            let found = Record::read(backend, user)?.filter(|(it, _)| token.is_signed_with(it));
            let Some((mut record, version)) = found else { return Ok(false) };
            record.end(&token.claim, backend.now_ms())?;
            if record.write(backend, user, Condition::Version(version))? {
                return Ok(true);
            }
        }
        Err(Error::unavailable(contended(&key(user))))
    }

    /// Ends a session that only this node knows, and says whether it was one. For any other, metadata is read again.
    pub(super) fn end_here(&self, backend: &Backend, token: &str) -> bool {
        let Some(token) = Presented::of(backend, token) else { return false };
        self.distrust(&token.claim.user);
        let mut own = self.own.lock();
        let record = own.get_mut(&token.claim.user).filter(|it| token.is_valid_by(it));
        record.is_some_and(|it| it.end(&token.claim, backend.now_ms()).is_ok())
    }

    fn distrust(&self, user: &str) {
        if let Some((_, trusted_until)) = self.stored.lock().get_mut(user) {
            *trusted_until = Duration::ZERO;
        }
    }

    /// What `ask` says of a user's record; none if there is none. While metadata fails, the last one counts, if there is one.
    fn with_stored<T>(
        &self,
        backend: &Backend,
        user: &str,
        ask: impl FnOnce(&Record) -> T,
    ) -> Result<Option<T>, Error> {
        let clock = &backend.catalog.environment().clock;
        let begun = clock.monotonic();
        // That there is none is never trusted: the user's first login may have been a moment ago.
        let is_trusted =
            matches!(self.stored.lock().get(user), Some((Some(_), until)) if begun < *until);
        if !is_trusted {
            let found = Record::read(backend, user);
            let mut all = self.stored.lock();
            let known = all.entry(user.to_owned()).or_default();
            match found {
                Ok(found) => {
                    let mut record = found.map(|(record, _)| record);
                    // A slower read must not bring an ended session back.
                    if let Some((new, old)) = record.as_mut().zip(known.0.take()) {
                        let now_ms = backend.now_ms();
                        new.ended.extend(
                            old.ended
                                .into_iter()
                                .filter(|(_, ms)| old.key == new.key && now_ms < *ms),
                        );
                    }
                    *known = (record, begun + TRUSTED_FOR);
                }
                Err(error) if known.0.is_none() => return Err(error),
                Err(_) => known.1 = clock.monotonic() + READ_AGAIN_AFTER,
            }
        }
        Ok(self.stored.lock().get(user).and_then(|(record, _)| record.as_ref()).map(ask))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ended_sessions_are_kept_until_they_expire_and_too_many_end_all() {
        let claim = |number, expires_ms| Claim { expires_ms, number, user: String::new() };
        let mut record = Record { key: [7; 32], ended: [(8, 1_000)].into() };
        record.end(&claim(9, 2_000), 1_000).unwrap();
        assert_eq!(
            SESSIONS.encode(&record),
            &include_bytes!("../../../golden/sessions-v1.bin")[..]
        );
        record.ended.extend((10..).take(ENDED_MAX - 1).map(|it| (it, 2_000)));
        record.end(&claim(1, 2_000), 1_000).unwrap();
        assert!(record.key != [7; 32] && record.ended.is_empty());
    }
}
