//! Tokens (JWT, RFC 7519) that an identity provider has signed for its users, or an operator for Pulsar's clients. Owns
//! their form and which claims they need. Keys are in `key`, and where they come from in `set`.
//!
//! The form is read here because the libraries for it either lack ES512 or bring a second provider of cryptography.

mod key;
mod set;

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::RwLock;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use thetis_types::clock::Clock;

use key::Key;
pub use set::KeySet;

/// Bytes of a token. Those of users in hundreds of groups have a quarter of this.
const TOKEN_BYTES_MAX: usize = 64 << 10;

/// Seconds by which the signer's clock may differ from this node's.
const CLOCK_SKEW_MAX_S: i64 = 60;

/// Why a token is not believed. No message quotes the token.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// Keys cannot be read. Only operators see this.
    #[error("the keys in {place} cannot be used: {why}")]
    Keys {
        /// The file or URL.
        place: String,
        /// The cause and the remedy.
        why: String,
    },
    /// It is longer than any real one.
    #[error("the token has more than {TOKEN_BYTES_MAX} bytes")]
    TooLong,
    /// It is no token.
    #[error("the token is not a signed JWT")]
    Malformed,
    /// There is no key with which it can have been signed.
    #[error("no key is known with which the token was signed")]
    UnknownKey,
    /// It was changed, or signed with another key.
    #[error("the token's signature is wrong")]
    Signature,
    /// It is too old.
    #[error("the token has expired")]
    Expired,
    /// It is of the future.
    #[error("the token is not valid yet")]
    Early,
    /// A claim is missing, or has another value.
    #[error("the token's claim {0:?} is missing, or is not what this node expects")]
    Claim(String),
}

/// Whose tokens are believed.
#[derive(Clone)]
pub struct Issuer {
    /// The keys with which it signs.
    pub keys: Arc<KeySet>,
    /// What `iss` says.
    pub issuer: String,
    /// What `aud` says, or has in its list.
    pub audience: String,
    /// The claim that has the user's name.
    pub user_claim: String,
    /// By which tokens expire.
    pub clock: Arc<dyn Clock>,
}

impl Issuer {
    /// The user to whom a token belongs, and until when, in seconds since 1970. Blocks.
    ///
    /// # Errors
    /// The token is not believed.
    pub fn check(&self, token: &str) -> Result<(String, i64), TokenError> {
        let token = Signed::parse(token)?;
        let claims = self.keys.verify(&token, &*self.clock)?;
        claims.require("iss", &self.issuer)?;
        claims.require("aud", &self.audience)?;
        let expires =
            claims.expiry(&*self.clock)?.ok_or_else(|| TokenError::Claim("exp".into()))?;
        Ok((claims.user(&self.user_claim)?, expires))
    }
}

/// The secret or the public key of the tokens that an operator signs, as `pulsar tokens create` does. They name their
/// user in `sub`, and need not expire. Clones share the keys.
#[derive(Clone)]
pub struct TokenSecret {
    keys: Arc<RwLock<Vec<Key>>>,
    clock: Arc<dyn Clock>,
}

impl TokenSecret {
    /// Reads a file with a shared secret, one with public keys, or both. Blocks.
    ///
    /// # Errors
    /// A file cannot be read, or has no key that can be used.
    pub fn read(
        secret: Option<&Path>,
        public: Option<&Path>,
        clock: Arc<dyn Clock>,
    ) -> Result<TokenSecret, TokenError> {
        let secret = secret.map(|path| set::read_file(path, key::shared)).transpose()?;
        let public = public.map(|path| set::read_file(path, key::public)).transpose()?;
        let keys = secret.into_iter().chain(public).flatten().collect();
        Ok(TokenSecret { keys: Arc::new(RwLock::new(keys)), clock })
    }

    /// From now on this and its clones have the keys of `renewed`.
    pub fn replace(&self, renewed: &TokenSecret) {
        let keys = renewed.keys.read().clone();
        *self.keys.write() = keys;
    }

    /// The user to whom a token belongs, and until when, in seconds since 1970.
    ///
    /// # Errors
    /// The token is not believed.
    pub fn check(&self, token: &str) -> Result<(String, i64), TokenError> {
        let claims = Signed::parse(token)?.verify(&self.keys.read())?;
        Ok((claims.user("sub")?, claims.expiry(&*self.clock)?.unwrap_or(i64::MAX)))
    }
}

impl fmt::Debug for TokenSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenSecret")
    }
}

/// A token whose signature is not checked yet (RFC 7515).
struct Signed<'a> {
    header: Header,
    /// The header and the claims as they were sent, which is what was signed.
    message: &'a str,
    claims: &'a str,
    signature: Vec<u8>,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    /// Extensions that have to be understood. None is.
    crit: Option<Vec<String>>,
}

impl Signed<'_> {
    fn parse(token: &str) -> Result<Signed<'_>, TokenError> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(TokenError::TooLong);
        }
        let parse = || {
            let (message, signature) = token.rsplit_once('.')?;
            let (header, claims) = message.split_once('.')?;
            let header = json::<Header>(header).filter(|header| header.crit.is_none())?;
            Some(Signed {
                header,
                message,
                claims,
                signature: URL_SAFE_NO_PAD.decode(signature).ok()?,
            })
        };
        parse().ok_or(TokenError::Malformed)
    }

    /// The claims, if one of `keys` has signed them.
    fn verify(&self, keys: &[Key]) -> Result<Claims, TokenError> {
        let Header { alg, kid, .. } = &self.header;
        let named = keys.iter().filter(|key| key.may_be(kid.as_deref()));
        let mut refusal = TokenError::UnknownKey;
        for key in named {
            match key.verify(alg, self.message.as_bytes(), &self.signature) {
                Some(true) => return json(self.claims).map(Claims).ok_or(TokenError::Malformed),
                Some(false) => refusal = TokenError::Signature,
                None => {}
            }
        }
        Err(refusal)
    }
}

fn json<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

/// What a token with a good signature says.
struct Claims(Map<String, Value>);

impl Claims {
    /// Checks that a claim is `wanted`, or is a list with it.
    fn require(&self, claim: &str, wanted: &str) -> Result<(), TokenError> {
        match self.0.get(claim) {
            Some(Value::String(value)) if value == wanted => Ok(()),
            Some(Value::Array(values)) if values.iter().any(|value| value == wanted) => Ok(()),
            _ => Err(TokenError::Claim(claim.to_owned())),
        }
    }

    fn user(&self, claim: &str) -> Result<String, TokenError> {
        let user = self.0.get(claim).and_then(Value::as_str).filter(|user| !user.is_empty());
        user.map(str::to_owned).ok_or_else(|| TokenError::Claim(claim.to_owned()))
    }

    /// Checks that the token is valid now, and gives its end if it has one.
    fn expiry(&self, clock: &dyn Clock) -> Result<Option<i64>, TokenError> {
        let now = clock.wall_ms() / 1000;
        let expires = self.time("exp")?;
        if expires.is_some_and(|expires| expires < now - CLOCK_SKEW_MAX_S) {
            return Err(TokenError::Expired);
        }
        if self.time("nbf")?.is_some_and(|begins| begins > now + CLOCK_SKEW_MAX_S) {
            return Err(TokenError::Early);
        }
        Ok(expires)
    }

    /// Seconds since 1970, which may have a fraction in the token.
    fn time(&self, claim: &str) -> Result<Option<i64>, TokenError> {
        let Some(value) = self.0.get(claim).filter(|value| !value.is_null()) else {
            return Ok(None);
        };
        let seconds = value.as_f64().ok_or_else(|| TokenError::Claim(claim.to_owned()))?;
        #[expect(
            clippy::cast_possible_truncation,
            reason = "it saturates, and fractions do not count"
        )]
        Ok(Some(seconds as i64))
    }
}

#[cfg(test)]
mod tests;
