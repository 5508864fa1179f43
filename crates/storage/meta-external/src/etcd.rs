//! The engine for etcd. Every read and write is a transaction that compares the marker; each write is a transaction
//! inside of it, which compares its guard and its condition.
//!
//! All writes of a transaction get one revision, but the port wants a version for each. So a version is the revision
//! and the write's place in the transaction, which is stored before the value.

mod plain;
mod watch;
mod wire;

use std::collections::HashSet;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use thetis_input::secret::Login;
use thetis_meta::{
    Change, Condition, Item, Key, LeaseId, Renewal, Version, Versioned, Write, WriteOutcome,
};
use tokio::time::Instant;

use crate::error::code;
use crate::grpc::{Call, Channel, ResponseStream};
use crate::http2::Dialer;
use crate::keys::Keys;
use crate::shape::ResponseMessage;
use crate::url::read_login;
use crate::{
    Changes, Engine, RENEWAL_MAX, REQUEST_BYTES_MAX, REQUEST_WRITES_MAX, StoreId, StoreUrl,
    Trouble, Written,
};
use wire::{Compare, KeyValue, Op, OpResponse, Txn, TxnResponse};

/// More than there are places in a transaction.
const VERSIONS_PER_REVISION: u64 = 128;
/// The first byte of a stored value.
const LAYOUT: u8 = 1;
/// No revision and no lease has this number. Zero would mean "absent" and "without a lease".
const NEVER: i64 = -1;

/// How long a wrong password is not sent again. Each check costs etcd about 50 ms of CPU.
const LOGIN_PAUSE: Duration = Duration::from_secs(5);

pub(crate) struct Etcd {
    channel: Channel,
    keys: Keys,
    timeout: Duration,
    login: Option<PathBuf>,
    token: Mutex<Token>,
    /// The last login that etcd has refused: its message, the refusal, and when it may be tried again.
    refused: Mutex<Option<(Vec<u8>, Trouble, Instant)>>,
    /// The key and value that stand for the marker among the keys of other programs.
    plain_marker: OnceLock<(String, Bytes)>,
}

/// What the last login gave.
#[derive(Clone, Default, PartialEq)]
enum Token {
    /// Nothing that still holds.
    #[default]
    Missing,
    /// The authentication of etcd is off. It may be switched on at any time.
    Needless,
    Granted {
        token: String,
        user: String,
    },
}

impl Etcd {
    pub(crate) fn new(url: &StoreUrl, keys: Keys, dialer: Arc<dyn Dialer>) -> Etcd {
        Etcd {
            channel: Channel::new(url.endpoints.clone(), dialer, url.timeout),
            keys,
            timeout: url.timeout,
            login: url.secret.clone(),
            token: Mutex::default(),
            refused: Mutex::default(),
            plain_marker: OnceLock::new(),
        }
    }

    /// The token of the user, if there is one. The file is read at each login, so a password can change.
    async fn token(&self) -> Result<Option<String>, Trouble> {
        let Some(file) = &self.login else { return Ok(None) };
        let known = self.token.lock().clone();
        match known {
            Token::Missing => {}
            Token::Needless => return Ok(None),
            Token::Granted { token, .. } => return Ok(Some(token)),
        }
        let Login { user: name, password } = &read_login(file)?;
        let login = wire::Login { name: name.to_owned(), password: password.to_owned() };
        let call = Call {
            path: wire::AUTHENTICATE,
            headers: Vec::new(),
            timeout: self.timeout,
            is_stream: false,
        };
        let message = login.encode_to_vec();
        if let Some((refused, trouble, until)) = &mut *self.refused.lock()
            && *refused == message
        {
            if Instant::now() < *until {
                return Err(trouble.clone());
            }
            // Only this caller tries it again.
            *until = Instant::now() + LOGIN_PAUSE;
        }
        let answer = async { self.channel.send(call, &message).await?.only().await }.await;
        let token = match answer {
            Ok(wire::Token { token }) => Some(token),
            Err(Trouble::Status { message, .. }) if message.contains(wire::AUTHENTICATION_OFF) => {
                None
            }
            Err(trouble) => {
                if trouble.to_string().contains(wire::WRONG_PASSWORD) {
                    let until = Instant::now() + LOGIN_PAUSE;
                    *self.refused.lock() = Some((message, trouble.clone(), until));
                }
                return Err(trouble);
            }
        };
        *self.refused.lock() = None;
        let granted = |token| Token::Granted { token, user: login.name };
        *self.token.lock() = token.clone().map_or(Token::Needless, granted);
        Ok(token)
    }

    /// Whether a new login may get past this refusal. The request had no effect then.
    fn needs_login(&self, code: u32, message: &str) -> bool {
        let is_stranger = code == code::PERMISSION_DENIED && self.acts_as_another_user();
        // Tokens expire, and end with a restart or a change of users.
        let is_stale = code == code::UNAUTHENTICATED
            || wire::STALE_TOKEN.iter().any(|it| message.contains(it));
        is_stranger || is_stale || message.contains(wire::NO_TOKEN)
    }

    /// Whether etcd takes the requests for those of another user than the file names.
    fn acts_as_another_user(&self) -> bool {
        let Some(file) = &self.login else { return false };
        let token = self.token.lock().clone();
        match token {
            // Without a token, etcd takes the name in a client certificate for the user.
            Token::Needless | Token::Missing => true,
            Token::Granted { user, .. } => read_login(file).is_ok_and(|it| it.user != user),
        }
    }

    async fn send(
        &self,
        path: &str,
        message: &[u8],
        timeout: Duration,
    ) -> Result<ResponseStream, Trouble> {
        // A member that is cut off from the others then refuses, and ends its watches, instead of staying silent.
        let mut headers = vec![("hasleader", "true".to_owned())];
        headers.extend(self.token().await?.map(|token| ("token", token)));
        let is_stream = [wire::WATCH, wire::KEEP_ALIVE].contains(&path);
        self.channel.send(Call { path, headers, timeout, is_stream }, message).await
    }

    async fn call<A: ResponseMessage>(
        &self,
        path: &str,
        request: impl Message,
    ) -> Result<A, Trouble> {
        self.call_encoded(path, &request.encode_to_vec()).await
    }

    async fn call_encoded<A: ResponseMessage>(
        &self,
        path: &str,
        message: &[u8],
    ) -> Result<A, Trouble> {
        let timeout =
            if path == wire::KEEP_ALIVE { self.timeout.min(RENEWAL_MAX) } else { self.timeout };
        let send = || async { self.send(path, message, timeout).await?.only().await };
        let ask = || async { send().await.map_err(with_its_code) };
        match ask().await {
            Err(Trouble::Status { code, message }) if self.needs_login(code, &message) => {
                *self.token.lock() = Token::Missing;
                ask().await
            }
            answer => answer,
        }
    }

    /// Runs `success` if the marker is that of `id`.
    async fn transact(&self, id: StoreId, success: Vec<Op>) -> Result<TxnResponse, Trouble> {
        self.transact_at((self.keys.marker(), id.marker()), None, success).await
    }

    /// Runs `success` at a member that has this marker, if `condition` holds there.
    async fn transact_at(
        &self,
        (key, marker): (String, Bytes),
        condition: Option<Compare>,
        success: Vec<Op>,
    ) -> Result<TxnResponse, Trouble> {
        // It tells which of the two comparisons has failed.
        let failure = Vec::from_iter(condition.as_ref().map(|_| Op::get(key.clone())));
        let compare = [Compare::holds(key, marker.clone())].into_iter().chain(condition).collect();
        let count = success.len();
        let message = Txn { compare, success, failure }.encode_to_vec();
        // A member that has lost its disk may have come back as an empty cluster of its own.
        for _ in 0..self.channel.endpoint_count() {
            let leave = self.channel.exit(self.timeout).await?;
            let mut answer: TxnResponse = self.call_encoded(wire::TXN, &message).await?;
            let is_marked =
                |read| found(read).is_ok_and(|it| it.rows.iter().any(|row| row.value == marker));
            match answer.succeeded {
                true if answer.responses.len() == count => return Ok(answer),
                true => return Err(Trouble::incomplete()),
                false if is_marked(answer.responses.pop()) => return Ok(answer),
                false if self.channel.endpoint_count() > 1 => leave(),
                false => {}
            }
        }
        Err(Trouble::Foreign)
    }

    /// The value of `key` at the first endpoint that has it. Endpoints that cannot tell are passed over.
    async fn find_marker(&self, key: &str) -> Result<Option<Bytes>, Trouble> {
        for _ in 0..self.channel.endpoint_count() {
            let leave = self.channel.exit(self.timeout).await?;
            let txn = Txn { success: vec![Op::get(key.to_owned())], ..Txn::default() };
            match self.call::<TxnResponse>(wire::TXN, txn).await {
                Ok(mut answer) => {
                    if let Some(row) = found(answer.responses.pop())?.rows.pop() {
                        return Ok(Some(row.value));
                    }
                }
                Err(trouble) if trouble.is_retryable() => {}
                Err(trouble) => return Err(trouble),
            }
            leave();
        }
        Ok(None)
    }

    async fn read(&self, id: StoreId, read: Op) -> Result<wire::RangeResponse, Trouble> {
        found(self.transact(id, vec![read]).await?.responses.pop())
    }

    /// The transaction of one write. If it fails, it reads the key and the guard, which tell why.
    fn operation(&self, write: &Write, place: u8) -> Op {
        let key = self.keys.text(&write.key);
        let mut txn = Txn { failure: vec![Op::get(key.clone())], ..Txn::default() };
        txn.compare.extend(match write.condition {
            Condition::Any => None,
            Condition::Absent => Some(Compare::changed_at(key.clone(), 0)),
            Condition::Version(version) => {
                Some(Compare::changed_at(key.clone(), revision(version)))
            }
        });
        if let Some(guard) = &write.guard {
            let key = self.keys.text(&guard.key);
            txn.compare.push(Compare::changed_at(key.clone(), revision(guard.version)));
            txn.failure.push(Op::get(key));
        }
        txn.success.push(match &write.change {
            Change::Delete => Op { delete: Some(wire::Delete { key }), ..Op::default() },
            Change::Put { value, lease } => {
                let row = [&[LAYOUT, place][..], &write.token.to_le_bytes(), value].concat();
                Op::put(key, row.into(), lease.map_or(0, lease_number))
            }
        });
        Op { txn: Some(txn), ..Op::default() }
    }

    /// The first writes that can share a transaction. etcd compares everything before it changes anything, so none may
    /// depend on an earlier one. A lapsed lease fails the whole transaction, so a write with a lease is alone.
    fn operations(&self, writes: &[Write]) -> Vec<Op> {
        let (mut operations, mut written, mut bytes) = (Vec::new(), HashSet::new(), 0);
        for (place, write) in (0..REQUEST_WRITES_MAX).zip(writes) {
            let operation = self.operation(write, place);
            bytes += operation.encoded_len();
            let depends = write.guard.as_ref().is_some_and(|guard| written.contains(&guard.key))
                || !written.insert(&write.key);
            let has_lease = write.lease().or(writes[0].lease()).is_some();
            if place > 0 && (depends || has_lease || bytes > REQUEST_BYTES_MAX) {
                break;
            }
            operations.push(operation);
        }
        operations
    }
}

#[async_trait]
impl Engine for Etcd {
    async fn mark(&self, id: StoreId) -> Result<Bytes, Trouble> {
        // Otherwise an emptied member would make this node found a second cluster.
        if self.channel.endpoint_count() > 1
            && let Some(marker) = self.find_marker(&self.keys.marker()).await?
        {
            return Ok(marker);
        }
        let key = || self.keys.marker();
        let txn = Txn {
            compare: vec![Compare::changed_at(key(), 0)],
            success: vec![Op::put(key(), id.marker(), 0), Op::get(key())],
            failure: vec![Op::get(key())],
        };
        let mut answer: TxnResponse = self.call(wire::TXN, txn).await?;
        Ok(found(answer.responses.pop())?.rows.pop().ok_or_else(Trouble::incomplete)?.value)
    }

    async fn get(&self, id: StoreId, key: &Key) -> Result<Option<Versioned>, Trouble> {
        self.read(id, Op::get(self.keys.text(key))).await?.rows.first().map(stored).transpose()
    }

    async fn scan(
        &self,
        id: StoreId,
        span: Range<String>,
        limit: usize,
    ) -> Result<(Vec<Item>, bool), Trouble> {
        let page = match self.read(id, Op::scan(span.clone(), limit)).await {
            // etcd limits a page by its keys only.
            Err(Trouble::TooLarge(_)) => {
                self.read(id, Op::scan(span, REQUEST_WRITES_MAX.into())).await
            }
            page => page,
        }?;
        let item =
            |row: &KeyValue| Ok(Item { key: self.keys.key(&row.key)?, stored: stored(row)? });
        Ok((page.rows.iter().map(item).collect::<Result<_, Trouble>>()?, page.more))
    }

    async fn write(&self, id: StoreId, writes: &[Write]) -> Result<Written, Trouble> {
        let mut operations = self.operations(writes);
        let writes = &writes[..operations.len()];
        // Gives a revision also to the delete of an absent key. And etcd's quota overlooks puts of inner transactions.
        operations.push(Op::put(self.keys.counter(), Bytes::new(), 0));
        let answer = match (self.transact(id, operations).await, writes[0].lease()) {
            (Err(Trouble::Status { code: code::NOT_FOUND, .. }), Some(lease)) => {
                return Ok(Written {
                    outcomes: vec![WriteOutcome::NoLease { lease }],
                    at: Version(0),
                });
            }
            (answer, _) => answer?,
        };
        let revision = answer.header.ok_or_else(Trouble::incomplete)?.revision;
        let answers = writes.iter().zip(answer.responses).zip(0..);
        let outcomes =
            answers.map(|((write, it), place)| outcome(write, it, version(revision, place)));
        Ok(Written { outcomes: outcomes.collect::<Result<_, _>>()?, at: version(revision, 0) })
    }

    async fn follow(
        self: Arc<Self>,
        id: StoreId,
        span: Range<String>,
    ) -> Result<Box<dyn Changes>, Trouble> {
        watch::changes(self, id, span).await
    }

    async fn grant(&self, ttl: Duration) -> Result<LeaseId, Trouble> {
        let seconds = (ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0)).cast_signed();
        let lease: wire::LeaseResponse = self.call(wire::GRANT, wire::Grant { seconds }).await?;
        Ok(LeaseId(lease.id.cast_unsigned()))
    }

    async fn renew(self: Arc<Self>, lease: LeaseId) -> Result<Renewal, Trouble> {
        let request = wire::Lease { id: lease_number(lease) };
        let left: wire::LeaseResponse = self.call(wire::KEEP_ALIVE, request).await?;
        Ok(if left.seconds > 0 { Renewal::Renewed } else { Renewal::Lapsed })
    }

    async fn revoke(&self, lease: LeaseId) -> Result<(), Trouble> {
        match self.call(wire::REVOKE, wire::Lease { id: lease_number(lease) }).await {
            Err(Trouble::Status { code: code::NOT_FOUND, .. }) => Ok(()),
            answer => answer,
        }
    }
}

/// Gives an error that came through etcd's proxy the status code that etcd gave it.
fn with_its_code(trouble: Trouble) -> Trouble {
    let Trouble::Status { code: code::UNKNOWN, message } = trouble else { return trouble };
    let known = wire::CODES.iter().find(|(words, _)| message.contains(words));
    Trouble::Status { code: known.map_or(code::UNKNOWN, |(_, code)| *code), message }
}

fn version(revision: i64, place: u8) -> Version {
    Version(revision.cast_unsigned().saturating_mul(VERSIONS_PER_REVISION) | u64::from(place))
}

fn revision(version: Version) -> i64 {
    match version.0 / VERSIONS_PER_REVISION {
        0 => NEVER,
        revision => revision.cast_signed(),
    }
}

fn lease_number(lease: LeaseId) -> i64 {
    if lease.0 == 0 { NEVER } else { lease.0.cast_signed() }
}

fn found(answer: Option<OpResponse>) -> Result<wire::RangeResponse, Trouble> {
    answer.and_then(|answer| answer.range).ok_or_else(Trouble::incomplete)
}

fn stored(row: &KeyValue) -> Result<Versioned, Trouble> {
    let Some((&[LAYOUT, place, ref token @ ..], value)) = row.value.split_first_chunk::<10>()
    else {
        return Err(Trouble::Unreadable(row.key.clone()));
    };
    Ok(Versioned {
        // A copy, so that a value which is kept does not keep its whole page.
        value: Bytes::copy_from_slice(value),
        version: version(row.revision, place),
        token: u64::from_le_bytes(*token),
        lease: (row.lease != 0).then_some(LeaseId(row.lease.cast_unsigned())),
    })
}

/// Reads the answer to [`Etcd::operation`].
fn outcome(write: &Write, answer: OpResponse, version: Version) -> Result<WriteOutcome, Trouble> {
    let mut answer = answer.txn.ok_or_else(Trouble::incomplete)?;
    if answer.succeeded {
        return Ok(WriteOutcome::Done { version });
    }
    if let Some(guard) = &write.guard {
        let now = found(answer.responses.pop())?.rows.pop();
        if now.is_none_or(|row| row.revision != revision(guard.version)) {
            return Ok(WriteOutcome::Fenced);
        }
    }
    let current = found(answer.responses.pop())?.rows.first().map(stored).transpose()?;
    Ok(WriteOutcome::Lost { current })
}
