//! What is kept of a password: salted, iterated and hashed as RFC 5802 has it, so that it is enough neither
//! to log in nor to learn the password. Owns the arithmetic of SCRAM, of which [`crate::scram`] has the messages.

use std::fmt;
use std::num::NonZeroU32;

use ring::{digest, hmac, pbkdf2};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq as _;
use thetis_types::clock::Entropy;

/// Default number of hashing rounds for a new password. More of them make guessing it slower, and each login too.
pub const ITERATIONS_DEFAULT: u32 = 8192;
/// Fewest rounds of a credential.
pub const ITERATIONS_MIN: u32 = 4096;
/// Most rounds of a credential.
pub const ITERATIONS_MAX: u32 = 16_384;

thetis_types::named_enum! {
    /// How a password is hashed.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
    pub enum Mechanism {
        /// With SHA-256.
        #[serde(rename = "SCRAM-SHA-256")]
        Sha256 = "SCRAM-SHA-256",
        /// With SHA-512.
        #[serde(rename = "SCRAM-SHA-512")]
        Sha512 = "SCRAM-SHA-512",
    }
    /// Its registered name.
    pub fn name;
}

impl Mechanism {
    fn algorithm(self) -> hmac::Algorithm {
        match self {
            Mechanism::Sha256 => hmac::HMAC_SHA256,
            Mechanism::Sha512 => hmac::HMAC_SHA512,
        }
    }

    pub(crate) fn hmac(self, key: &[u8], text: &[u8]) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(self.algorithm(), key), text)
    }

    pub(crate) fn digest(self, bytes: &[u8]) -> digest::Digest {
        digest::digest(self.algorithm().digest_algorithm(), bytes)
    }

    /// The password, made expensive to guess.
    #[must_use]
    pub fn salted(self, password: &str, salt: &[u8], iterations: NonZeroU32) -> Vec<u8> {
        let (algorithm, bytes) = match self {
            Mechanism::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, digest::SHA256_OUTPUT_LEN),
            Mechanism::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, digest::SHA512_OUTPUT_LEN),
        };
        let mut salted = vec![0; bytes];
        pbkdf2::derive(algorithm, iterations, salt, password.as_bytes(), &mut salted);
        salted
    }
}

/// By what one user is known in one way.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    pub(crate) mechanism: Mechanism,
    #[serde(with = "text")]
    pub(crate) salt: Vec<u8>,
    pub(crate) iterations: NonZeroU32,
    #[serde(with = "text")]
    pub(crate) stored_key: Vec<u8>,
    #[serde(with = "text")]
    pub(crate) server_key: Vec<u8>,
    /// Above that of the user's other credential if this one was set after it.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) serial: u32,
}

fn is_zero(serial: &u32) -> bool {
    *serial == 0
}

impl Credential {
    /// That of a password.
    #[must_use]
    pub fn new(mechanism: Mechanism, password: &str, entropy: &dyn Entropy) -> Credential {
        let salt = [entropy.next_u64(), entropy.next_u64()].map(u64::to_be_bytes).concat();
        let iterations = NonZeroU32::new(ITERATIONS_DEFAULT).expect("it is not zero");
        let salted = mechanism.salted(password, &salt, iterations);
        Credential::of_salted(mechanism, &salted, salt, iterations)
    }

    /// A slow hash of a password that needs no stored salt.
    #[must_use]
    pub fn mark_of(user: &str, password: &str) -> Vec<u8> {
        let iterations = NonZeroU32::new(ITERATIONS_DEFAULT).expect("it is not zero");
        Mechanism::Sha512.salted(password, format!("thetis session {user}").as_bytes(), iterations)
    }

    /// [`Credential::new`] for a password that is salted already.
    #[must_use]
    pub fn of_salted(
        mechanism: Mechanism,
        salted: &[u8],
        salt: Vec<u8>,
        iterations: NonZeroU32,
    ) -> Credential {
        let client_key = mechanism.hmac(salted, b"Client Key");
        let stored_key = mechanism.digest(client_key.as_ref()).as_ref().to_vec();
        let server_key = mechanism.hmac(salted, b"Server Key").as_ref().to_vec();
        Credential { mechanism, salt, iterations, stored_key, server_key, serial: 0 }
    }

    /// Marks it as newer than the credentials that its user has.
    #[must_use]
    pub fn newer_than<'a>(self, present: impl Iterator<Item = &'a Credential>) -> Credential {
        let others = present.filter(|it| it.mechanism != self.mechanism);
        Credential {
            serial: others.map(|it| it.serial.saturating_add(1)).max().unwrap_or(0),
            ..self
        }
    }

    /// How it was hashed.
    #[must_use]
    pub fn mechanism(&self) -> Mechanism {
        self.mechanism
    }

    /// Rounds of hashing.
    #[must_use]
    pub fn iterations(&self) -> u32 {
        self.iterations.get()
    }

    /// Whether it is that of `password`. Takes milliseconds of the processor.
    #[must_use]
    pub fn accepts(&self, password: &str) -> bool {
        let salted = self.mechanism.salted(password, &self.salt, self.iterations);
        let key = self.mechanism.hmac(&salted, b"Server Key");
        key.as_ref().ct_eq(&self.server_key).into()
    }
}

impl fmt::Debug for Credential {
    /// Nothing that helps to guess the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credential({})", self.mechanism.name())
    }
}

/// Bytes as text in JSON.
mod text {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use serde::{Deserialize as _, Deserializer, Serializer, de};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&STANDARD.encode(bytes))
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Vec<u8>, D::Error> {
        STANDARD.decode(String::deserialize(from)?).map_err(de::Error::custom)
    }
}
