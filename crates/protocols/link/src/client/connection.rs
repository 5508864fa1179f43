//! One connection: opened, told what the server speaks, then one request and one answer at a time.
//! Owns sockets, deadlines and the choice of versions. Never retries.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use thetis_access::scram::{self, ScramError};
use thetis_input::secret::Login;
use thetis_kafka::wire::{
    ApiKey, ApiVersionsRequest, Call, ErrorCode, FRAME_BYTES_MAX, FrameError,
    SaslAuthenticateRequest, SaslHandshakeRequest, decode_response, encode_request,
};
use thetis_net::Address;
use thetis_net::Socket;
use thetis_types::clock::Entropy;

use super::error::ClientError;
use super::{Sasl, Target};

/// Bytes that are reserved for a response before they have come.
const RESERVED_BYTES_MAX: usize = 16 << 20;

/// A connection on which nothing is under way.
pub(super) struct Connection {
    address: Address,
    stream: Socket,
    client_id: String,
    /// How long an answer may take beyond what its request allows.
    answer_wait: Duration,
    correlation_id: i32,
    /// Versions the server speaks, by API number.
    versions: BTreeMap<i16, RangeInclusive<i16>>,
}

impl Connection {
    /// Connects and asks what the server speaks.
    pub(super) fn open(address: &Address, target: &Target) -> Result<Connection, ClientError> {
        let unreachable =
            |error| ClientError::Unreachable { address: address.clone(), error, named_by: None };
        let stream = Socket::connect(&address.host, address.port, target.tls.as_ref())
            .map_err(unreachable)?;
        let mut connection = Connection {
            address: address.clone(),
            stream,
            client_id: target.client_id.clone(),
            answer_wait: target.answer_wait,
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
            spoken.map(|api| (api.api_key, api.min_version..=api.max_version)).collect();
        Ok(connection)
    }

    /// Proves to be a user.
    ///
    /// # Errors
    /// [`ClientError::Refused`], also if the server does not know the mechanism. The connection must be dropped then.
    pub(super) fn log_in(
        &mut self,
        login: &Login,
        mechanism: Sasl,
        entropy: &dyn Entropy,
    ) -> Result<(), ClientError> {
        let what = || format!("log in as {}", login.user);
        let refused = |error: ScramError| ClientError::Refused {
            what: what(),
            code: ErrorCode::SaslAuthenticationFailed,
            message: Some(error.to_string()),
        };
        let name = match mechanism {
            Sasl::Plain => "PLAIN",
            Sasl::Scram(mechanism) => mechanism.name(),
        };
        let chosen = SaslHandshakeRequest { mechanism: name.to_owned() };
        let answer = self.call(&chosen, i16::MAX, Duration::ZERO)?;
        let why = match answer.error_code {
            ErrorCode::IllegalSaslState => "this listener asks for no login".to_owned(),
            _ => format!("the server offers {}", answer.mechanisms.join(", ")),
        };
        ClientError::check(answer.error_code, Some(&why), what)?;
        let mut say = |token: String| {
            let request = SaslAuthenticateRequest { auth_bytes: token.into() };
            let answer = self.call(&request, i16::MAX, Duration::ZERO)?;
            ClientError::check(answer.error_code, answer.error_message.as_deref(), what)?;
            Ok::<_, ClientError>(answer.auth_bytes)
        };
        let Sasl::Scram(mechanism) = mechanism else {
            return say(format!("\0{}\0{}", login.user, login.password)).map(drop);
        };
        let nonce = format!("{:016x}{:016x}", entropy.next_u64(), entropy.next_u64());
        let (client, first) = scram::Client::new(mechanism, &login.user, &login.password, &nonce);
        let (proof, last) = client.prove(&say(first)?).map_err(refused)?;
        proof.check(&say(last)?).map_err(refused)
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
        let (min, max) = (R::API.version_min(), R::API.version_max().min(version_max));
        let theirs = self.versions.get(&R::API.key());
        let version = theirs.map(|theirs| max.min(*theirs.end()));
        match (version, theirs) {
            (Some(version), Some(theirs)) if version >= min && version >= *theirs.start() => {
                self.exchange(request, version, wait)
            }
            _ => Err(ClientError::Version {
                address: self.address.clone(),
                api: R::API,
                theirs: theirs.map_or("no version".to_owned(), |range| {
                    format!("versions {} to {}", range.start(), range.end())
                }),
                min,
                max,
            }),
        }
    }

    fn exchange<R: Call>(
        &mut self,
        request: &R,
        version: i16,
        wait: Duration,
    ) -> Result<R::Response, ClientError> {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let segments = encode_request(version, self.correlation_id, Some(&self.client_id), request)
            .map_err(|error| ClientError::Encode { api: R::API, error })?;
        let deadline =
            self.stream.set_timeouts(Some(self.answer_wait + wait), Some(self.answer_wait));
        deadline.map_err(|error| self.lost(R::API, error))?;
        let sent = segments.iter().try_for_each(|segment| self.stream.write_all(segment));
        sent.map_err(|error| self.lost(R::API, error))?;
        let frame = self.read_frame(R::API)?;
        let (found, answer) = decode_response::<R>(version, frame).map_err(|error| {
            ClientError::Garbled { address: self.address.clone(), api: R::API, error }
        })?;
        if found != self.correlation_id {
            let (address, expected) = (self.address.clone(), self.correlation_id);
            return Err(ClientError::OutOfStep { address, expected, found });
        }
        Ok(answer)
    }

    fn read_frame(&mut self, api: ApiKey) -> Result<Bytes, ClientError> {
        let mut length = [0; 4];
        self.stream.read_exact(&mut length).map_err(|error| self.lost(api, error))?;
        let length = i32::from_be_bytes(length);
        let bad_frame = |error| ClientError::Frame { address: self.address.clone(), api, error };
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

    fn lost(&self, api: ApiKey, error: io::Error) -> ClientError {
        let error = match error.kind() {
            // What a socket says when its read timeout is over.
            io::ErrorKind::WouldBlock => io::Error::new(
                io::ErrorKind::TimedOut,
                format!("no response within {:?}", self.answer_wait),
            ),
            io::ErrorKind::UnexpectedEof => {
                io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed")
            }
            _ => error,
        };
        ClientError::Lost { address: self.address.clone(), api, error }
    }
}
