//! How a connection becomes that of a user: SaslHandshake names a mechanism, then tokens go back and forth until the
//! user is known. With a limited lifetime the client does the same again on the same connection (KIP-368).
//!
//! After version 0 of SaslHandshake the tokens come without header, as frames of their own.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thetis_access::rights::Protocol;
use thetis_access::scram::Exchange;
use thetis_access::{ANONYMOUS, Access, Bearer, Caller, Groups, Mechanism};
use thetis_types::clock::Clock;

use crate::broker::Broker;
use crate::listener::Listener;
use crate::wire::{ApiKey, ErrorCode, SaslAuthenticateResponse, SaslHandshakeResponse};

/// The version in which a token is answered that came without header.
pub(crate) const UNFRAMED: i16 = -1;

/// How a user is told.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sasl {
    /// By saying name and password.
    Plain,
    Scram(Mechanism),
    /// By a token of an identity provider (RFC 7628).
    Token,
}

const MECHANISMS: [(&str, Sasl); 4] = [
    ("PLAIN", Sasl::Plain),
    ("SCRAM-SHA-256", Sasl::Scram(Mechanism::Sha256)),
    ("SCRAM-SHA-512", Sasl::Scram(Mechanism::Sha512)),
    ("OAUTHBEARER", Sasl::Token),
];

/// What comes next.
enum Step {
    Handshake,
    Token(Sasl),
    Proof(Exchange),
    /// Nothing, unless the user has to authenticate again.
    Done,
}

/// A refusal in words for the client.
struct Denied(String);

/// One connection's way to its user.
pub(crate) struct Login {
    access: Arc<Access>,
    clock: Arc<dyn Clock>,
    host: String,
    step: Step,
    /// The mechanism under way, and who the client says that it is, for the audit trail.
    method: &'static str,
    claimed: String,
    is_unframed: bool,
    lifetime: Option<Duration>,
    /// How long the user's token holds.
    token_lifetime: Option<Duration>,
    /// Those of the token that was just checked.
    groups: Groups,
    /// When the user has to have authenticated again, on the monotonic clock.
    expires: Option<Duration>,
    caller: Option<Arc<Caller>>,
}

impl Login {
    /// A connection to `listener` from the address `host`. `subject` is the name in the client's certificate.
    ///
    /// # Errors
    /// That is no user's.
    pub(crate) fn new(
        broker: &Broker,
        listener: &Listener,
        subject: Option<String>,
        host: IpAddr,
    ) -> Result<Login, String> {
        let host = host.to_canonical().to_string();
        let mut login = Login {
            access: Arc::clone(&broker.access),
            clock: Arc::clone(&broker.catalog.environment().clock),
            host,
            step: Step::Handshake,
            method: "certificate",
            claimed: String::new(),
            is_unframed: false,
            lifetime: listener.session_lifetime,
            token_lifetime: None,
            groups: Groups::default(),
            expires: None,
            caller: None,
        };
        if !listener.authenticates {
            login.step = Step::Done;
            let caller = match subject {
                _ if listener.is_for_nodes => Caller::free(&broker.access),
                Some(subject) => {
                    let Some(user) = broker.settings.principal_mapping.user_of(&subject) else {
                        let why = "no rule of kafka.tls_principal_mapping_rules gives its certificate a user";
                        login.audited().failed(&subject, why);
                        return Err(why.to_owned());
                    };
                    login.audited().succeeded(&user);
                    Caller::new(&broker.access, &user, login.host.clone())
                }
                None => Caller::new(&broker.access, ANONYMOUS, login.host.clone()),
            };
            login.caller = Some(Arc::new(caller));
        }
        Ok(login)
    }

    fn audited(&self) -> thetis_access::Login<'_> {
        let Login { access, host, method, .. } = self;
        thetis_access::Login { access, protocol: Protocol::Kafka, host, method }
    }

    /// The client for which a request is answered; `None` where it has to authenticate first.
    pub(crate) fn caller(&self, now: Duration) -> Option<&Arc<Caller>> {
        self.caller.as_ref().filter(|_| self.expires.is_none_or(|expires| now < expires))
    }

    /// The client as long as it is not known.
    pub(crate) fn nobody(&self) -> Arc<Caller> {
        Arc::new(Caller::new(&self.access, ANONYMOUS, self.host.clone()))
    }

    /// Whether the next frame is a token without header.
    pub(crate) fn expects_unframed(&self) -> bool {
        self.is_unframed && !matches!(self.step, Step::Done)
    }

    /// Responses SaslHandshake; false when the connection is of no more use.
    pub(crate) fn shake_hands(
        &mut self,
        mechanism: &str,
        version: i16,
    ) -> (SaslHandshakeResponse, bool) {
        let has_tokens = self.access.issuer().is_some();
        let known = MECHANISMS.iter().filter(|(_, sasl)| has_tokens || *sasl != Sasl::Token);
        let mechanisms = known.clone().map(|(name, _)| (*name).to_owned()).collect();
        let answer = |error_code| SaslHandshakeResponse { error_code, mechanisms };
        // A client whose authentication does not expire has no reason to ask.
        if self.caller.is_some() && self.expires.is_none() {
            return (answer(ErrorCode::IllegalSaslState), true);
        }
        match known.clone().find(|(name, _)| *name == mechanism) {
            None => {
                self.method = "SASL";
                self.audited().failed("", format_args!("there is no mechanism {mechanism}"));
                (answer(ErrorCode::UnsupportedSaslMechanism), false)
            }
            Some((name, sasl)) => {
                self.method = name;
                self.step = Step::Token(*sasl);
                self.is_unframed = version == 0;
                (answer(ErrorCode::None), true)
            }
        }
    }

    /// Responses a token; false when the connection is of no more use.
    pub(crate) async fn take(
        &mut self,
        token: &Bytes,
        now: Duration,
    ) -> (SaslAuthenticateResponse, bool) {
        let refused = |code, message| SaslAuthenticateResponse::from((code, message));
        match self.next(token).await {
            None => {
                let why =
                    format!("{} comes after {}", ApiKey::SaslAuthenticate, ApiKey::SaslHandshake);
                (refused(ErrorCode::IllegalSaslState, why), self.caller.is_some())
            }
            Some(Err(Denied(why))) => {
                self.audited().failed(&self.claimed, &why);
                (refused(ErrorCode::SaslAuthenticationFailed, why), false)
            }
            Some(Ok((None, response))) => {
                let auth_bytes = response.into();
                (SaslAuthenticateResponse { auth_bytes, ..Default::default() }, true)
            }
            Some(Ok((Some(user), response))) => {
                let groups = std::mem::take(&mut self.groups);
                let caller = Caller::in_groups(&self.access, &user, groups, self.host.clone());
                if self.caller.as_ref().is_some_and(|known| known.principal() != caller.principal())
                {
                    let why = "another user needs another connection".to_owned();
                    self.audited().failed(&user, &why);
                    return (refused(ErrorCode::SaslAuthenticationFailed, why), false);
                }
                self.audited().succeeded(&user);
                // The same caller goes on with what it remembers, unless its groups have changed.
                self.caller.take_if(|known| known.groups() != caller.groups());
                self.caller.get_or_insert_with(|| Arc::new(caller));
                let lifetime = self.lifetime.into_iter().chain(self.token_lifetime).min();
                self.expires = lifetime.map(|lifetime| now + lifetime);
                let lifetime_ms = lifetime.map_or(0, |lifetime| lifetime.as_millis());
                let response = SaslAuthenticateResponse {
                    auth_bytes: response.into(),
                    session_lifetime_ms: i64::try_from(lifetime_ms).unwrap_or(i64::MAX),
                    ..SaslAuthenticateResponse::default()
                };
                (response, true)
            }
        }
    }

    /// The user, once it is known, and what is said to the client; `None` where no token is expected.
    async fn next(&mut self, token: &[u8]) -> Option<Result<(Option<String>, String), Denied>> {
        match std::mem::replace(&mut self.step, Step::Done) {
            Step::Done => None,
            Step::Handshake => {
                self.step = Step::Handshake;
                None
            }
            Step::Token(Sasl::Plain) => {
                Some(self.plain(token).await.map(|user| (Some(user), String::new())))
            }
            Step::Token(Sasl::Scram(mechanism)) => {
                let find = |user: &str| {
                    user.clone_into(&mut self.claimed);
                    self.access.credential(user, mechanism)
                };
                let begun = Exchange::begin(token, &self.access.nonce(), find);
                Some(begun.map_err(denied).map(|(exchange, response)| {
                    self.step = Step::Proof(exchange);
                    (None, response)
                }))
            }
            Step::Token(Sasl::Token) => {
                Some(self.bearer(token).map(|user| (Some(user), String::new())))
            }
            Step::Proof(exchange) => {
                let done = exchange.finish(token).map_err(denied);
                Some(done.map(|(user, response)| (Some(user), response)))
            }
        }
    }

    /// The user of a token, and how long it holds.
    fn bearer(&mut self, said: &[u8]) -> Result<String, Denied> {
        let none = || Denied("this is no message of OAUTHBEARER".to_owned());
        let (on_behalf, token) = bearer_token(said).ok_or_else(none)?;
        let issuer = self.access.issuer().ok_or_else(none)?;
        let Bearer { user, groups, expires } =
            tokio::task::block_in_place(|| self.access.check_token(token)).map_err(denied)?;
        if !on_behalf.is_empty() && !issuer.mapping.is_name_of(on_behalf, &user) {
            return Err(denied("the token is another user's"));
        }
        self.groups = groups;
        let left_ms = expires.saturating_mul(1000).saturating_sub(self.clock.wall_ms());
        self.token_lifetime = Some(Duration::from_millis(left_ms.max(1).unsigned_abs()));
        Ok(user)
    }

    /// The user of `ON BEHALF OF \0 USER \0 PASSWORD`.
    async fn plain(&mut self, token: &[u8]) -> Result<String, Denied> {
        let said = std::str::from_utf8(token).ok();
        let parts: Option<[&str; 3]> =
            said.and_then(|said| said.split('\0').collect::<Vec<_>>().try_into().ok());
        let Some([on_behalf, user, password]) = parts else {
            return Err(Denied("this is no message of PLAIN".to_owned()));
        };
        user.clone_into(&mut self.claimed);
        self.audited().check_password(user, password).await.map_err(denied)?;
        match on_behalf.is_empty() || on_behalf == user {
            true => Ok(user.to_owned()),
            false => Err(denied("wrong user or password")),
        }
    }
}

/// The parts of `n,a=ON BEHALF OF,\x01auth=Bearer TOKEN\x01...`.
fn bearer_token(said: &[u8]) -> Option<(&str, &str)> {
    let (header, rest) = std::str::from_utf8(said).ok()?.split_once('\u{1}')?;
    let on_behalf = header.strip_prefix("n,")?.strip_suffix(',')?;
    let (scheme, token) =
        rest.split('\u{1}').find_map(|it| it.strip_prefix("auth="))?.split_once(' ')?;
    let is_bearer = scheme.eq_ignore_ascii_case("bearer");
    is_bearer.then_some((on_behalf.strip_prefix("a=").unwrap_or(on_behalf), token))
}

fn denied(why: impl std::fmt::Display) -> Denied {
    Denied(format!("authentication failed: {why}"))
}
