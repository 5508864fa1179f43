//! The messages of SCRAM (RFC 5802) of both sides. The client shows that it knows the password without saying it, and
//! the server that it knows the user. Owns no socket and no user.
//!
//! ```text
//! client: n,,n=USER,r=NONCE          server: r=NONCE MORE,s=SALT,i=ITERATIONS
//! client: c=biws,r=...,p=PROOF       server: v=SIGNATURE
//! ```

use std::num::NonZeroU32;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use subtle::ConstantTimeEq as _;

use crate::{Credential, Mechanism};

/// Most rounds that a client lets a server ask of it: some seconds.
const ITERATIONS_ASKED_MAX: u32 = 1 << 22;

/// Why an exchange ended without a user.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ScramError {
    /// The other side's words are none of the exchange.
    #[error("the message is none of SCRAM")]
    Malformed,
    /// There is no such user, or the password is wrong.
    #[error("wrong user or password")]
    Denied,
    /// The server did not show that it knows the user.
    #[error("the server does not know the user's password")]
    Impostor,
}

/// A server between the two messages of a client.
#[derive(Debug)]
pub struct Exchange {
    user: String,
    credential: Credential,
    nonce: String,
    /// All that was said, which both sides sign.
    said: String,
}

impl Exchange {
    /// Answers the first message of a client, whose credential `find` looks up.
    ///
    /// # Errors
    /// There is no such user, or the message is none.
    pub fn begin(
        first: &[u8],
        nonce: &str,
        find: impl FnOnce(&str) -> Option<Credential>,
    ) -> Result<(Exchange, String), ScramError> {
        let first = std::str::from_utf8(first).map_err(|_| ScramError::Malformed)?;
        // A client that wants to bind the channel (p) would need what only TLS knows.
        let mut parts = first.splitn(3, ',');
        let (binding, on_behalf) = (parts.next(), parts.next());
        let bare = parts.next().ok_or(ScramError::Malformed)?;
        if !matches!(binding, Some("n" | "y")) {
            return Err(ScramError::Malformed);
        }
        let user = unescaped(value(bare, "n")?)?;
        // Nobody acts for somebody else.
        if let Some(other) = on_behalf.filter(|name| !name.is_empty())
            && other.strip_prefix("a=").map(unescaped) != Some(Ok(user.clone()))
        {
            return Err(ScramError::Denied);
        }
        let theirs = value(bare, "r")?;
        if theirs.is_empty() {
            return Err(ScramError::Malformed);
        }
        let credential = find(&user).ok_or(ScramError::Denied)?;
        let nonce = format!("{theirs}{nonce}");
        let salt = STANDARD.encode(&credential.salt);
        let answer = format!("r={nonce},s={salt},i={}", credential.iterations);
        let said = format!("{bare},{answer}");
        Ok((Exchange { user, credential, nonce, said }, answer))
    }

    /// Checks the second message; returns the user and what proves to the client that this is the right server.
    ///
    /// # Errors
    /// The password is wrong, or the message is none.
    pub fn finish(self, last: &[u8]) -> Result<(String, String), ScramError> {
        let last = std::str::from_utf8(last).map_err(|_| ScramError::Malformed)?;
        let (without_proof, proof) = last.rsplit_once(",p=").ok_or(ScramError::Malformed)?;
        let proof = STANDARD.decode(proof).map_err(|_| ScramError::Malformed)?;
        let binding = STANDARD.decode(value(last, "c")?).map_err(|_| ScramError::Malformed)?;
        // librdkafka before 2.6.1 puts its own nonce in front once more. The proof covers all of it.
        let has_nonce = value(last, "r")?.ends_with(&self.nonce);
        if !has_nonce || !matches!(binding.first(), Some(b'n' | b'y')) {
            return Err(ScramError::Malformed);
        }
        let Credential { mechanism, stored_key, server_key, .. } = &self.credential;
        let said = format!("{},{without_proof}", self.said);
        let signature = mechanism.hmac(stored_key, said.as_bytes());
        let client_key = mechanism.digest(&mixed(&proof, signature.as_ref()));
        if !bool::from(client_key.as_ref().ct_eq(stored_key)) {
            return Err(ScramError::Denied);
        }
        let signature = STANDARD.encode(mechanism.hmac(server_key, said.as_bytes()));
        Ok((self.user, format!("v={signature}")))
    }
}

/// A client that has said who it is.
pub struct Client {
    mechanism: Mechanism,
    password: String,
    bare: String,
}

/// A client that waits for the server's proof.
pub struct Proof(Vec<u8>);

impl Client {
    /// Begins; returns the first message, too.
    #[must_use]
    pub fn new(mechanism: Mechanism, user: &str, password: &str, nonce: &str) -> (Client, String) {
        let user = user.replace('=', "=3D").replace(',', "=2C");
        let bare = format!("n={user},r={nonce}");
        let first = format!("n,,{bare}");
        (Client { mechanism, password: password.to_owned(), bare }, first)
    }

    /// Answers the server's first message.
    ///
    /// # Errors
    /// The message is none.
    pub fn prove(self, answer: &[u8]) -> Result<(Proof, String), ScramError> {
        let answer = std::str::from_utf8(answer).map_err(|_| ScramError::Malformed)?;
        let nonce = value(answer, "r")?;
        let salt = STANDARD.decode(value(answer, "s")?).map_err(|_| ScramError::Malformed)?;
        let iterations = value(answer, "i")?.parse().map_err(|_| ScramError::Malformed)?;
        let is_ours = self.bare.rsplit_once("r=").is_some_and(|(_, own)| nonce.starts_with(own));
        if !is_ours || iterations > ITERATIONS_ASKED_MAX {
            return Err(ScramError::Malformed);
        }
        let iterations = NonZeroU32::new(iterations).ok_or(ScramError::Malformed)?;
        let salted = self.mechanism.salted(&self.password, &salt, iterations);
        let credential = Credential::of_salted(self.mechanism, &salted, salt, iterations);
        let without_proof = format!("c=biws,r={nonce}");
        let said = format!("{},{answer},{without_proof}", self.bare);
        let client_key = self.mechanism.hmac(&salted, b"Client Key");
        let signature = self.mechanism.hmac(&credential.stored_key, said.as_bytes());
        let proof = STANDARD.encode(mixed(client_key.as_ref(), signature.as_ref()));
        let expected = self.mechanism.hmac(&credential.server_key, said.as_bytes());
        Ok((Proof(expected.as_ref().to_vec()), format!("{without_proof},p={proof}")))
    }
}

impl Proof {
    /// Whether the server's last message shows that it knows the user.
    ///
    /// # Errors
    /// It does not.
    pub fn check(self, last: &[u8]) -> Result<(), ScramError> {
        let last = std::str::from_utf8(last).map_err(|_| ScramError::Malformed)?;
        let signature = STANDARD.decode(value(last, "v")?).map_err(|_| ScramError::Malformed)?;
        match signature.ct_eq(&self.0).into() {
            true => Ok(()),
            false => Err(ScramError::Impostor),
        }
    }
}

/// The value of one attribute; extensions beside it are left alone.
fn value<'a>(message: &'a str, name: &str) -> Result<&'a str, ScramError> {
    let found = message.split(',').find_map(|it| it.strip_prefix(name)?.strip_prefix('='));
    found.ok_or(ScramError::Malformed)
}

fn unescaped(name: &str) -> Result<String, ScramError> {
    let parts = name.split('=').collect::<Vec<_>>();
    let (first, escaped) = parts.split_first().ok_or(ScramError::Malformed)?;
    escaped.iter().try_fold((*first).to_owned(), |name, part| match part.split_at_checked(2) {
        Some(("2C", rest)) => Ok(name + "," + rest),
        Some(("3D", rest)) => Ok(name + "=" + rest),
        _ => Err(ScramError::Malformed),
    })
}

/// One of two texts of the same length, each hidden by the other.
fn mixed(one: &[u8], other: &[u8]) -> Vec<u8> {
    one.iter().zip(other).map(|(one, other)| one ^ other).collect()
}
