//! Tokens (JWT) that an identity provider has signed for its users, or an operator with a shared secret. Owns which are
//! believed; the form and the claims are `jsonwebtoken`'s, the cryptography is ring's.

use std::path::{Path, PathBuf};
use std::sync::Once;

use ::ring::{hmac, signature as ring};
use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::jwk::JwkSet;
use jsonwebtoken::signature::{self, Verifier};
use jsonwebtoken::{
    Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind, Validation, decode, decode_header,
};
use serde_json::{Map, Value};

/// Bytes of a file with keys; more is certainly something else.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Bytes of a shared secret, as RFC 7518 demands for HS256.
const SECRET_BYTES_MIN: usize = 32;

/// Whose tokens are believed.
#[derive(Clone, Debug)]
pub struct Issuer {
    /// File with the keys (JWKS, RFC 7517). Read for each token, so that new keys are known at once.
    pub keys: PathBuf,
    /// What `iss` says.
    pub issuer: String,
    /// What `aud` says, or has in its list.
    pub audience: String,
    /// The claim that has the user's name.
    pub user_claim: String,
}

/// Why a token is not believed.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// The keys cannot be read.
    #[error("the keys in {} cannot be read: {why}", path.display())]
    Keys {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        why: String,
    },
    /// There is no key with which it can have been signed.
    #[error("no key is known with which the token was signed")]
    UnknownKey,
    /// It says no user.
    #[error("the token has no claim {0:?} with a name")]
    NoUser(String),
    /// It is none, is signed wrong, is for somebody else, or is too old.
    #[error("the token is not accepted: {0}")]
    Refused(#[from] Error),
}

impl Issuer {
    /// The keys.
    ///
    /// # Errors
    /// They cannot be read.
    pub fn read_keys(&self) -> Result<JwkSet, TokenError> {
        let fault = |why: String| TokenError::Keys { path: self.keys.clone(), why };
        let read = || {
            if std::fs::metadata(&self.keys)?.len() > FILE_BYTES_MAX {
                return Err(std::io::Error::other("it is too large"));
            }
            std::fs::read(&self.keys)
        };
        let bytes = read().map_err(|error| fault(error.to_string()))?;
        serde_json::from_slice(&bytes).map_err(|error| fault(error.to_string()))
    }

    /// The user to whom a token belongs, and until when, in seconds since 1970. Blocks.
    ///
    /// # Errors
    /// The token is not believed.
    pub fn check(&self, token: &str) -> Result<(String, i64), TokenError> {
        install_provider();
        let header = decode_header(token)?;
        let keys = self.read_keys()?.keys;
        let is_named = |key: &Option<String>| header.kid.is_none() || *key == header.kid;
        let named = keys.iter().filter(|key| is_named(&key.common.key_id));
        let usable = named.filter_map(|key| DecodingKey::from_jwk(key).ok());
        let fitting = usable.filter(|key| {
            // A shared secret would let everybody sign who can read the file.
            key.family() != AlgorithmFamily::Hmac && key.family().algorithms().contains(&header.alg)
        });
        let mut validation = Validation::new(header.alg);
        validation.set_required_spec_claims(&["exp", "iss", "aud"]);
        validation.set_issuer(&[&self.issuer]);
        validation.set_audience(&[&self.audience]);
        validation.validate_nbf = true;
        let mut refusal = TokenError::UnknownKey;
        for key in fitting {
            match decode::<Map<String, Value>>(token, &key, &validation) {
                Ok(data) => return user_of(&data.claims, &self.user_claim),
                Err(error) => refusal = error.into(),
            }
        }
        Err(refusal)
    }
}

/// A secret with which an operator signs tokens (HS256, HS384, HS512). They name their user in `sub`, and need not expire.
#[derive(Clone)]
pub struct TokenSecret(DecodingKey);

impl std::fmt::Debug for TokenSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TokenSecret")
    }
}

impl TokenSecret {
    /// Takes all bytes of a file as the secret.
    ///
    /// # Errors
    /// The file cannot be read, or is too short.
    pub fn read(path: &Path) -> Result<TokenSecret, TokenError> {
        let fault = |why: String| TokenError::Keys { path: path.to_owned(), why };
        let bytes = std::fs::read(path).map_err(|error| fault(error.to_string()))?;
        if bytes.len() < SECRET_BYTES_MIN {
            return Err(fault(format!("a secret needs at least {SECRET_BYTES_MIN} bytes")));
        }
        Ok(TokenSecret(DecodingKey::from_secret(&bytes)?))
    }

    /// The user to whom a token belongs, and until when, in seconds since 1970.
    ///
    /// # Errors
    /// The token is not believed.
    pub fn check(&self, token: &str) -> Result<(String, i64), TokenError> {
        install_provider();
        let mut validation = Validation::new(Algorithm::HS256);
        validation.algorithms = AlgorithmFamily::Hmac.algorithms().to_vec();
        validation.set_required_spec_claims(&["sub"]);
        validation.validate_aud = false;
        validation.validate_nbf = true;
        user_of(&decode(token, &self.0, &validation)?.claims, "sub")
    }
}

fn user_of(claims: &Map<String, Value>, claim: &str) -> Result<(String, i64), TokenError> {
    let user = claims.get(claim).and_then(Value::as_str).filter(|user| !user.is_empty());
    let user = user.ok_or_else(|| TokenError::NoUser(claim.to_owned()))?;
    // It may have a fraction.
    let expires = claims.get("exp").and_then(Value::as_f64).unwrap_or(f64::INFINITY);
    Ok((user.to_owned(), format!("{:.0}", expires.floor()).parse().unwrap_or(i64::MAX)))
}

fn install_provider() {
    static PROVIDER: Once = Once::new();
    // Nobody else in the process has a use for another one.
    PROVIDER.call_once(|| {
        let _ = RING.install_default();
    });
}

static RING: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::UnsupportedAlgorithm.into()),
    verifier_factory: |algorithm, key| {
        Ok(Box::new(RingVerifier { algorithm: *algorithm, key: key.clone() }))
    },
    key_utils: KeyUtils::new_unimplemented(),
};

struct RingVerifier {
    algorithm: Algorithm,
    key: DecodingKey,
}

impl JwtVerifier for RingVerifier {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

impl Verifier<Vec<u8>> for RingVerifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), signature::Error> {
        let rsa = match self.algorithm {
            Algorithm::RS256 => Some(&ring::RSA_PKCS1_2048_8192_SHA256),
            Algorithm::RS384 => Some(&ring::RSA_PKCS1_2048_8192_SHA384),
            Algorithm::RS512 => Some(&ring::RSA_PKCS1_2048_8192_SHA512),
            Algorithm::PS256 => Some(&ring::RSA_PSS_2048_8192_SHA256),
            Algorithm::PS384 => Some(&ring::RSA_PSS_2048_8192_SHA384),
            Algorithm::PS512 => Some(&ring::RSA_PSS_2048_8192_SHA512),
            _ => None,
        };
        let other: Option<&dyn ring::VerificationAlgorithm> = match self.algorithm {
            Algorithm::ES256 => Some(&ring::ECDSA_P256_SHA256_FIXED),
            Algorithm::ES384 => Some(&ring::ECDSA_P384_SHA384_FIXED),
            Algorithm::EdDSA => Some(&ring::ED25519),
            _ => None,
        };
        let shared = match self.algorithm {
            Algorithm::HS256 => Some(hmac::HMAC_SHA256),
            Algorithm::HS384 => Some(hmac::HMAC_SHA384),
            Algorithm::HS512 => Some(hmac::HMAC_SHA512),
            _ => None,
        };
        let verified = match (self.key.kind(), rsa, other) {
            (DecodingKeyKind::RsaModulusExponent { n, e }, Some(rsa), _) => {
                ring::RsaPublicKeyComponents { n, e }.verify(rsa, message, signature).is_ok()
            }
            (DecodingKeyKind::SecretOrDer(key), _, Some(algorithm)) => {
                ring::UnparsedPublicKey::new(algorithm, key).verify(message, signature).is_ok()
            }
            (DecodingKeyKind::SecretOrDer(key), ..)
                if self.key.family() == AlgorithmFamily::Hmac =>
            {
                shared.is_some_and(|it| {
                    hmac::verify(&hmac::Key::new(it, key), message, signature).is_ok()
                })
            }
            _ => false,
        };
        if verified { Ok(()) } else { Err(signature::Error::new()) }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime, UNIX_EPOCH};

    use ::ring::rand::SystemRandom;
    use ::ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use serde_json::json;

    use super::*;

    fn key() -> EcdsaKeyPair {
        let random = SystemRandom::new();
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        EcdsaKeyPair::from_pkcs8(algorithm, pkcs8.as_ref(), &random).unwrap()
    }

    fn token(key: &EcdsaKeyPair, claims: &Value) -> String {
        let part = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
        let said = format!("{}.{}", part(&json!({"alg": "ES256", "kid": "k"})), part(claims));
        let signature = key.sign(&SystemRandom::new(), said.as_bytes()).unwrap();
        format!("{said}.{}", URL_SAFE_NO_PAD.encode(signature))
    }

    #[test]
    fn only_tokens_of_the_issuer_for_this_audience_are_taken_while_they_hold() {
        let (ours, other) = (key(), key());
        let point = &ours.public_key().as_ref()[1..];
        let [x, y] = [&point[..32], &point[32..]].map(|part| URL_SAFE_NO_PAD.encode(part));
        let jwk = json!({"kty": "EC", "crv": "P-256", "kid": "k", "x": x, "y": y});
        let directory = std::env::temp_dir().join(format!("thetis-token-{}", std::process::id()));
        std::fs::write(&directory, json!({"keys": [jwk]}).to_string()).unwrap();
        let issuer = Issuer {
            keys: directory.clone(),
            issuer: "https://login".into(),
            audience: "thetis".into(),
            user_claim: "sub".into(),
        };
        #[expect(clippy::disallowed_methods, reason = "tokens are held against the real time")]
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let claims = |change: &str, value: Value| {
            let expires = (now + Duration::from_secs(600)).as_secs();
            let mut claims =
                json!({"iss": "https://login", "aud": ["thetis"], "sub": "alice", "exp": expires});
            claims[change] = value;
            claims
        };
        let good = claims("sub", json!("alice"));
        let (user, expires) = issuer.check(&token(&ours, &good)).unwrap();
        assert_eq!((user.as_str(), Some(expires)), ("alice", good["exp"].as_i64()));
        for (signer, claims) in [
            (&other, good),
            (&ours, claims("iss", json!("https://elsewhere"))),
            (&ours, claims("aud", json!("others"))),
            (&ours, claims("exp", json!(now.as_secs() - 600))),
            (&ours, claims("exp", json!("soon"))),
            (&ours, claims("nbf", json!(now.as_secs() + 600))),
            (&ours, claims("sub", Value::Null)),
        ] {
            assert!(issuer.check(&token(signer, &claims)).is_err(), "{claims}");
        }
        assert!(issuer.check("a.b.c").is_err());
        std::fs::remove_file(directory).unwrap();
    }
}
