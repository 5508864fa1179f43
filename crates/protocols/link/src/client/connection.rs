//! One connection: opened, told what the server speaks, then one request and one answer at a time.
//! Owns sockets, deadlines, the login and the choice of versions. Never retries.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use thetis_access::Mechanism;
use thetis_access::scram::{self, ScramError};
use thetis_input::secret::Login;
use thetis_kafka::wire::{
    ApiKey, ApiVersionsRequest, Call, ErrorCode, FRAME_BYTES_MAX, FrameError,
    SaslAuthenticateRequest, SaslHandshakeRequest, decode_response, encode_request,
};
use thetis_net::Address;
use thetis_net::Socket;
use thetis_types::{map_of, set_of};

use super::error::ClientError;
use super::login_pacer::is_throttled;
use super::{Sasl, Target};

/// Bytes that are reserved for a response before they have come.
const RESERVED_BYTES_MAX: usize = 16 << 20;

/// Apache Kafka refuses to renew a session sooner.
const RENEWAL_PAUSE_MIN: Duration = Duration::from_secs(1);
/// A server's words are not shown if they have so many consecutive bytes of a secret.
const QUOTED_BYTES_MIN: usize = 16;
/// Bytes of a server's reason for refusing a login that are shown.
const REASON_BYTES_MAX: usize = 1_000;

/// Gives the only message of a SASL mechanism whose credentials expire.
pub trait TokenSource: Send + Sync {
    /// The mechanism's name.
    fn mechanism(&self) -> &'static str;

    /// The message for a broker. Blocks.
    fn token(&self, host: &str) -> Result<SaslToken, String>;

    /// Whether a response without an error code means success.
    fn is_accepted(&self, _response: &[u8]) -> bool {
        true
    }

    /// Event: a broker has refused the token.
    fn note_refusal(&self) {}

    /// Event: a broker has accepted it.
    fn note_success(&self) {}
}

/// A message of a login.
pub struct SaslToken {
    /// All of it.
    pub message: String,
    /// The part that must never be shown.
    pub secret: String,
}

/// A connection on which nothing is under way.
pub(super) struct Connection {
    address: Address,
    stream: Socket,
    target: Target,
    /// When it has to log in again, by the target's monotonic clock.
    renew_at: Option<Duration>,
    correlation_id: i32,
    /// Versions the server speaks, by API number.
    versions: BTreeMap<i16, RangeInclusive<i16>>,
}

impl Connection {
    /// Connects, as the user if there is one.
    pub(super) fn open(address: &Address, target: &Target) -> Result<Connection, ClientError> {
        match &target.login_pacer {
            Some(pacer) => {
                pacer.pace(address, &*target.entropy, || Connection::open_now(address, target))
            }
            None => Connection::open_now(address, target),
        }
    }

    /// Not every user has a credential for each SCRAM.
    fn open_now(address: &Address, target: &Target) -> Result<Connection, ClientError> {
        let open = |mechanism| {
            let mut connection =
                Connection::connect(address, Target { mechanism, ..target.clone() })?;
            connection.log_in()?;
            Ok(connection)
        };
        if target.login.is_none() || target.mechanism.is_some() {
            return open(target.mechanism);
        }
        let first = match open(Some(Sasl::Scram(Mechanism::Sha512))) {
            Err(error @ ClientError::Refused { .. }) => error,
            done => return done,
        };
        match open(Some(Sasl::Scram(Mechanism::Sha256))) {
            Err(ClientError::Refused { code: ErrorCode::UnsupportedSaslMechanism, .. }) => {
                Err(first)
            }
            done => done,
        }
    }

    /// Connects and asks what the server speaks.
    fn connect(address: &Address, target: Target) -> Result<Connection, ClientError> {
        let unreachable =
            |error| ClientError::Unreachable { address: address.clone(), error, named_by: None };
        let stream = Socket::connect(&address.host, address.port, target.tls.as_ref())
            .map_err(unreachable)?;
        let mut connection = Connection {
            address: address.clone(),
            stream,
            target,
            renew_at: None,
            correlation_id: 0,
            versions: BTreeMap::new(),
        };
        // Version 0 is the one that every server answers.
        let not_kafka = |reason, is_silent| ClientError::NotKafka {
            address: address.clone(),
            reason,
            is_silent,
        };
        let answer = connection
            .exchange(&ApiVersionsRequest::default(), 0, Duration::ZERO)
            .map_err(|error| not_kafka(error.to_string(), error.retriable()))?;
        if answer.error_code != ErrorCode::None {
            return Err(not_kafka(answer.error_code.to_string(), false));
        }
        let spoken = answer.api_keys.iter();
        connection.versions =
            map_of(spoken.map(|api| (api.api_key, api.min_version..=api.max_version)));
        Ok(connection)
    }

    fn log_in(&mut self) -> Result<(), ClientError> {
        match self.target.clone() {
            Target { tokens: Some(tokens), .. } => self.show_token(&*tokens),
            Target { login: Some(login), mechanism: Some(sasl), .. } => {
                self.prove_password(&login, sasl)
            }
            _ => Ok(()),
        }
    }

    /// On the same connection: with a new one, the caller would not notice that the server has restarted.
    fn renew_session(&mut self) -> Result<(), ClientError> {
        let Some(clock) = &self.target.clock else { return Ok(()) };
        if self.renew_at.take_if(|at| *at <= clock.monotonic()).is_none() {
            return Ok(());
        }
        self.log_in().map_err(|error| ClientError::NotRenewed(Box::new(error)))
    }

    fn show_token(&mut self, tokens: &dyn TokenSource) -> Result<(), ClientError> {
        let what = format!("log in with {}", tokens.mechanism());
        self.choose(tokens.mechanism(), &what)?;
        let token = tokens.token(&self.address.host).map_err(|why| refused(&what, why))?;
        let shown =
            self.say(&token, &what).and_then(|response| match tokens.is_accepted(&response) {
                true => Ok(()),
                false => Err(refused(&what, reason(&response, &token.secret))),
            });
        match &shown {
            Ok(()) => tokens.note_success(),
            Err(error) if is_throttled(error) => {}
            Err(_) => tokens.note_refusal(),
        }
        shown
    }

    fn prove_password(&mut self, login: &Login, mechanism: Sasl) -> Result<(), ClientError> {
        let Login { user, password } = login;
        let what = format!("log in as {user}");
        let Sasl::Scram(mechanism) = mechanism else {
            self.choose("PLAIN", &what)?;
            let token =
                SaslToken { message: format!("\0{user}\0{password}"), secret: password.clone() };
            return self.say(&token, &what).map(drop);
        };
        self.choose(mechanism.name(), &what)?;
        let entropy = &self.target.entropy;
        let nonce = format!("{:016x}{:016x}", entropy.next_u64(), entropy.next_u64());
        let mut say = |message| self.say(&SaslToken { message, secret: String::new() }, &what);
        let failed = |error: ScramError| refused(&what, error.to_string());
        let (client, first) = scram::Client::new(mechanism, user, password, &nonce);
        let (proof, last) = client.prove(&say(first)?).map_err(failed)?;
        proof.check(&say(last)?).map_err(failed)
    }

    fn choose(&mut self, mechanism: &str, what: &str) -> Result<(), ClientError> {
        let chosen = SaslHandshakeRequest { mechanism: mechanism.to_owned() };
        let answer = self.send(&chosen, i16::MAX, Duration::ZERO)?;
        let why = match answer.error_code {
            ErrorCode::IllegalSaslState => "this listener asks for no login".to_owned(),
            _ => format!("the server offers {}", answer.mechanisms.join(", ")),
        };
        ClientError::check(answer.error_code, Some(&why), || what.to_owned())
    }

    fn say(&mut self, token: &SaslToken, what: &str) -> Result<Bytes, ClientError> {
        let request = SaslAuthenticateRequest { auth_bytes: token.message.clone().into() };
        let answer = self.send(&request, i16::MAX, Duration::ZERO)?;
        let why = answer.error_message.map(|it| reason(it.as_bytes(), &token.secret));
        ClientError::check(answer.error_code, why.as_deref(), || what.to_owned())?;
        if let (Some(clock), Ok(ms @ 1..)) =
            (&self.target.clock, u64::try_from(answer.session_lifetime_ms))
        {
            let pause = (Duration::from_millis(ms) * 3 / 4).max(RENEWAL_PAUSE_MIN);
            self.renew_at = Some(clock.monotonic() + pause);
        }
        Ok(answer.auth_bytes)
    }

    pub(super) fn speaks(&self, api: ApiKey, version: i16) -> bool {
        self.versions.get(&api.key()).is_some_and(|theirs| theirs.contains(&version))
    }

    /// Sends a request in the highest version both sides know, up to `version_max`, and waits for
    /// its answer: `wait` is what the request allows the server.
    ///
    /// # Errors
    /// After one that [`ClientError::ends_connection`] the connection must be dropped.
    pub(super) fn call<R: Call>(
        &mut self,
        request: &R,
        version_max: i16,
        wait: Duration,
    ) -> Result<R::Response, ClientError> {
        self.renew_session()?;
        self.send(request, version_max, wait)
    }

    fn send<R: Call>(
        &mut self,
        request: &R,
        version_max: i16,
        wait: Duration,
    ) -> Result<R::Response, ClientError> {
        self.exchange(request, self.negotiated_version(R::API, version_max)?, wait)
    }

    fn negotiated_version(&self, api: ApiKey, version_max: i16) -> Result<i16, ClientError> {
        let (min, max) = (api.version_min(), api.version_max().min(version_max));
        let theirs = match self.versions.get(&api.key()).map(|it| (*it.start(), *it.end())) {
            Some((first, last)) if max.min(last) >= min.max(first) => return Ok(max.min(last)),
            Some((first, last)) => format!("versions {first} to {last}"),
            None => "no version".to_owned(),
        };
        let address = &self.address;
        let why = format!("{address} speaks {api} in {theirs}, this client in {min} to {max}");
        Err(ClientError::Version(why))
    }

    fn exchange<R: Call>(
        &mut self,
        request: &R,
        version: i16,
        wait: Duration,
    ) -> Result<R::Response, ClientError> {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let segments =
            encode_request(version, self.correlation_id, Some(&self.target.client_id), request)
                .map_err(|why| ClientError::Encode(format!("could not write {}: {why}", R::API)))?;
        let frame = self.exchange_frames(R::API, &segments, wait)?;
        let (found, answer) = decode_response::<R>(version, frame)
            .map_err(|error| self.bad_response(R::API, "is invalid", &error))?;
        if found != self.correlation_id {
            let (address, expected) = (&self.address, self.correlation_id);
            let why =
                format!("{address} responded to request {found} where {expected} was expected");
            return Err(ClientError::InvalidResponse(why));
        }
        Ok(answer)
    }

    fn exchange_frames(
        &mut self,
        api: ApiKey,
        segments: &[Bytes],
        wait: Duration,
    ) -> Result<Bytes, ClientError> {
        let deadline = self
            .stream
            .set_timeouts(Some(self.target.answer_wait + wait), Some(self.target.answer_wait));
        deadline.map_err(|error| self.lost(api, error))?;
        let sent = segments.iter().try_for_each(|segment| self.stream.write_all(segment));
        sent.map_err(|error| self.lost(api, error))?;
        self.read_frame(api)
    }

    fn read_frame(&mut self, api: ApiKey) -> Result<Bytes, ClientError> {
        let mut length = [0; 4];
        self.stream.read_exact(&mut length).map_err(|error| self.lost(api, error))?;
        let length = i32::from_be_bytes(length);
        let bad_frame = |error: FrameError| self.bad_response(api, "cannot be read", &error);
        let bytes = usize::try_from(length).map_err(|_| bad_frame(FrameError::Negative(length)))?;
        if bytes > FRAME_BYTES_MAX {
            return Err(bad_frame(FrameError::TooLarge { bytes, max: FRAME_BYTES_MAX }));
        }
        // It grows with what arrives, so that a length alone costs little.
        let mut frame = Vec::with_capacity(bytes.min(RESERVED_BYTES_MAX));
        let read =
            (&mut self.stream).take(u64::from(length.unsigned_abs())).read_to_end(&mut frame);
        match read {
            Ok(read) if read == bytes => Ok(Bytes::from(frame)),
            Ok(_) => Err(self.lost(api, io::ErrorKind::UnexpectedEof.into())),
            Err(error) => Err(self.lost(api, error)),
        }
    }

    fn bad_response(&self, api: ApiKey, problem: &str, why: &dyn std::fmt::Display) -> ClientError {
        let address = &self.address;
        ClientError::InvalidResponse(format!("the response of {address} to {api} {problem}: {why}"))
    }

    fn lost(&self, api: ApiKey, error: io::Error) -> ClientError {
        let error = match error.kind() {
            // What a socket says when its read timeout is over.
            io::ErrorKind::WouldBlock => io::Error::new(
                io::ErrorKind::TimedOut,
                format!("no response within {:?}", self.target.answer_wait),
            ),
            io::ErrorKind::UnexpectedEof => {
                io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed")
            }
            _ => error,
        };
        ClientError::Lost { address: self.address.clone(), api, error }
    }
}

fn refused(what: &str, why: String) -> ClientError {
    let code = ErrorCode::SaslAuthenticationFailed;
    ClientError::Refused { what: what.to_owned(), code, message: Some(why) }
}

/// A server's reason for refusing a login, unless it quotes the secret.
fn reason(words: &[u8], secret: &str) -> String {
    let words = &words[..words.len().min(REASON_BYTES_MAX)];
    let length = secret.len().clamp(1, QUOTED_BYTES_MIN);
    let parts = set_of(words.windows(length));
    match secret.as_bytes().windows(length).any(|it| parts.contains(it)) {
        true => "the server refuses these credentials".to_owned(),
        false => String::from_utf8_lossy(words).into_owned(),
    }
}
