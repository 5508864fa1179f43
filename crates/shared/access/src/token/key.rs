//! Keys that verify tokens. Owns their forms (JWK of RFC 7517, PEM, DER), and which algorithms each may be used with
//! (RFC 7518). The cryptography is ring's, and `p521`'s for the one curve that ring lacks.

use p521::ecdsa::signature::Verifier as _;
use ring::{hmac, signature};
use serde::Deserialize;
use serde_json::Value;
use thetis_input::x509::{self, Certificate, PublicKey};
use thetis_input::{encoding, pem, secret};

/// Bytes of a shared secret, as RFC 7518 demands for HS256.
const SECRET_BYTES_MIN: usize = 32;

/// Bytes of an RSA modulus: 2048 to 8192 bits.
const MODULUS_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;

/// What a point on a curve begins with if both coordinates follow.
const UNCOMPRESSED: u8 = 4;

/// The object identifier of keys on elliptic curves, whose parameter names the curve.
const EC_KEY: &str = "1.2.840.10045.2.1";

const DAMAGED: &str = "it holds a damaged key; copy it again";

/// One key.
#[derive(Clone)]
pub(super) struct Key {
    id: Option<String>,
    /// The only algorithm that it is for, if it says so.
    algorithm: Option<String>,
    material: Material,
}

#[derive(Clone)]
enum Material {
    Rsa { n: Vec<u8>, e: Vec<u8> },
    P256(Vec<u8>),
    P384(Vec<u8>),
    P521(Vec<u8>),
    Ed25519(Vec<u8>),
    Shared(Vec<u8>),
}

impl Key {
    fn plain(material: Material) -> Key {
        Key { id: None, algorithm: None, material }
    }

    /// Whether a token that names its key so can mean this one.
    pub(super) fn may_be(&self, id: Option<&str>) -> bool {
        self.id.as_deref().zip(id).is_none_or(|(own, id)| own == id)
    }

    /// Whether this key has made the signature; `None` if it is not for this algorithm.
    pub(super) fn verify(&self, algorithm: &str, message: &[u8], signed: &[u8]) -> Option<bool> {
        if self.algorithm.as_deref().is_some_and(|own| usual_name(own) != usual_name(algorithm)) {
            return None;
        }
        let by_ring = |algorithm: &'static dyn signature::VerificationAlgorithm, key: &[u8]| {
            signature::UnparsedPublicKey::new(algorithm, key).verify(message, signed).is_ok()
        };
        Some(match (&self.material, usual_name(algorithm)) {
            (Material::Rsa { n, e }, name) => {
                let key = signature::RsaPublicKeyComponents { n, e };
                key.verify(rsa_algorithm(name)?, message, signed).is_ok()
            }
            (Material::P256(point), "ES256") => by_ring(&signature::ECDSA_P256_SHA256_FIXED, point),
            (Material::P384(point), "ES384") => by_ring(&signature::ECDSA_P384_SHA384_FIXED, point),
            (Material::P521(point), "ES512") => {
                let key = p521::ecdsa::VerifyingKey::from_sec1_bytes(point).ok()?;
                p521::ecdsa::Signature::from_slice(signed)
                    .is_ok_and(|it| key.verify(message, &it).is_ok())
            }
            (Material::Ed25519(point), "EdDSA") => by_ring(&signature::ED25519, point),
            (Material::Shared(secret), name) => {
                hmac::verify(&hmac::Key::new(hmac_algorithm(name)?, secret), message, signed)
                    .is_ok()
            }
            _ => return None,
        })
    }
}

/// RFC 9864 gives EdDSA a second name.
fn usual_name(algorithm: &str) -> &str {
    if algorithm == "Ed25519" { "EdDSA" } else { algorithm }
}

fn rsa_algorithm(name: &str) -> Option<&'static signature::RsaParameters> {
    Some(match name {
        "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
        "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
        "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
        "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
        "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
        "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
        _ => return None,
    })
}

fn hmac_algorithm(name: &str) -> Option<hmac::Algorithm> {
    Some(match name {
        "HS256" => hmac::HMAC_SHA256,
        "HS384" => hmac::HMAC_SHA384,
        "HS512" => hmac::HMAC_SHA512,
        _ => return None,
    })
}

/// The secret of a file. Pulsar takes all its bytes; people who wrote it as text mean it without the line end, or mean the
/// bytes that its base64 stands for. All of these keys are as secret as the file, so all are accepted.
pub(super) fn shared(bytes: &[u8]) -> Result<Vec<Key>, String> {
    let is_public = |block: &pem::Block| public_in(block).is_ok();
    if pem::blocks(bytes).is_ok_and(|blocks| blocks.iter().any(is_public)) {
        let why = "it is a public key, with which everybody could sign; name it in pulsar.token_public_key_file";
        return Err(why.to_owned());
    }
    let mut readings = vec![bytes.to_vec()];
    if let Ok(text) = encoding::decode(bytes) {
        let text = secret::shared_in(&text);
        readings.extend(pem::base64(text.rsplit_once("base64,").map_or(&text, |(_, data)| data)));
        readings.push(text.into_bytes());
    }
    readings.retain(|secret| secret.len() >= SECRET_BYTES_MIN);
    if readings.is_empty() {
        return Err(format!(
            "a secret needs at least {SECRET_BYTES_MIN} bytes; make one, such as with: openssl rand 32 > FILE"
        ));
    }
    Ok(readings.into_iter().map(|secret| Key::plain(Material::Shared(secret))).collect())
}

/// The public keys of a JWKS, a single JWK, or a file in PEM or DER. Never a shared secret, with which everybody could sign
/// who can read the keys.
pub(super) fn public(bytes: &[u8]) -> Result<Vec<Key>, String> {
    match encoding::decode(bytes) {
        Ok(text) if text.contains('{') => in_json(&text),
        _ => {
            let blocks = pem::blocks(bytes).map_err(|damage| format!("it is not PEM: {damage}"))?;
            if blocks.is_empty() {
                return Err("it is neither a JWKS nor a public key in PEM or DER".to_owned());
            }
            blocks.iter().map(|block| public_in(block).map(Key::plain)).collect()
        }
    }
}

fn in_json(text: &str) -> Result<Vec<Key>, String> {
    // JSON has no comments, and people write them all the same. The lines stay, for the numbers in errors.
    let is_comment =
        |line: &str| ["#", "//"].iter().any(|mark| line.trim_start().starts_with(mark));
    let lines: Vec<&str> =
        text.lines().map(|line| if is_comment(line) { "" } else { line }).collect();
    let document: Value = serde_json::from_str(&lines.join("\n"))
        .map_err(|error| format!("it is not JSON: {error}"))?;
    let all = match (&document, &document["keys"], document["jwks_uri"].as_str()) {
        (_, Value::Array(all), _) | (Value::Array(all), ..) => &all[..],
        (.., Some(url)) => return Err(format!("it describes the provider; the keys are at {url}")),
        _ if document["kty"].is_string() => std::slice::from_ref(&document),
        _ => return Err("it is JSON without the list \"keys\" of a JWKS".to_owned()),
    };
    // RFC 7517: keys that are not understood are ignored. So a set may have none, which revokes all.
    let mut keys = Vec::new();
    for (at, jwk) in all.iter().enumerate() {
        match Jwk::deserialize(jwk).map_err(|error| error.to_string()).and_then(Jwk::key) {
            Ok(key) => keys.extend(key),
            Err(why) => tracing::warn!(
                kid = jwk["kid"].as_str(),
                "key {} of the JWKS is ignored: {why}",
                at + 1
            ),
        }
    }
    Ok(keys)
}

#[derive(Deserialize)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    #[serde(rename = "use")]
    purpose: Option<String>,
    key_ops: Option<Vec<String>>,
    crv: Option<String>,
    n: Option<String>,
    e: Option<String>,
    x: Option<String>,
    y: Option<String>,
}

impl Jwk {
    /// `None` for a key that is not meant for signatures.
    fn key(self) -> Result<Option<Key>, String> {
        let verifies = |operations: &Vec<String>| operations.iter().any(|it| it == "verify");
        if self.purpose.as_ref().is_some_and(|it| it != "sig")
            || !self.key_ops.as_ref().is_none_or(verifies)
        {
            return Ok(None);
        }
        let material = match (&self.kty[..], self.crv.as_deref()) {
            ("RSA", _) => rsa(&field("n", &self.n)?, &field("e", &self.e)?)?,
            ("EC", Some("P-256")) => Material::P256(self.point(32)?),
            ("EC", Some("P-384")) => Material::P384(self.point(48)?),
            ("EC", Some("P-521")) => Material::P521(self.point(66)?),
            ("OKP", Some("Ed25519")) => Material::Ed25519(field("x", &self.x)?),
            ("oct", _) => {
                return Err("it is a shared secret, and only public keys are accepted".to_owned());
            }
            ("EC" | "OKP", curve) => {
                return Err(format!("its crv {:?} is not supported", curve.unwrap_or_default()));
            }
            (kind, _) => return Err(format!("its kty {kind:?} is not RSA, EC or OKP")),
        };
        Ok(Some(Key { id: self.kid, algorithm: self.alg, material }))
    }

    /// Some providers write coordinates as numbers, with more or fewer zeros in front.
    fn point(&self, coordinate_bytes: usize) -> Result<Vec<u8>, String> {
        let mut point = vec![UNCOMPRESSED];
        for coordinate in [field("x", &self.x)?, field("y", &self.y)?] {
            let digits = without_zeros(&coordinate);
            let zeros =
                coordinate_bytes.checked_sub(digits.len()).ok_or("it is too long for its curve")?;
            point.resize(point.len() + zeros, 0);
            point.extend(digits);
        }
        Ok(point)
    }
}

/// The bytes of a field, in either alphabet of base64.
fn field(name: &str, text: &Option<String>) -> Result<Vec<u8>, String> {
    let bytes =
        text.as_ref().and_then(|text| pem::base64(&text.replace('-', "+").replace('_', "/")));
    bytes.ok_or_else(|| format!("its {name:?} is missing or not base64"))
}

fn without_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

fn rsa(n: &[u8], e: &[u8]) -> Result<Material, String> {
    let n = without_zeros(n);
    if !MODULUS_BYTES.contains(&n.len()) {
        return Err(format!(
            "it is an RSA key of {} bits, and 2048 to 8192 are needed",
            n.len() * 8
        ));
    }
    Ok(Material::Rsa { n: n.to_vec(), e: without_zeros(e).to_vec() })
}

fn public_in(block: &pem::Block) -> Result<Material, String> {
    match &block.label[..] {
        "PUBLIC KEY" => in_key_info(&block.der),
        "CERTIFICATE" => in_key_info(Certificate::parse(&block.der).ok_or(DAMAGED)?.public_key),
        "RSA PUBLIC KEY" => in_pkcs1(&block.der),
        label if label.ends_with("PRIVATE KEY") => {
            Err("it holds a private key; name the public one: openssl pkey -in FILE -pubout"
                .to_owned())
        }
        label => Err(format!("it holds {label}, and a PUBLIC KEY is needed")),
    }
}

fn in_key_info(der: &[u8]) -> Result<Material, String> {
    let PublicKey { algorithm, curve, key } = PublicKey::parse(der).ok_or(DAMAGED)?;
    let key = key.to_vec();
    let kind = if algorithm == EC_KEY { curve.ok_or(DAMAGED)? } else { algorithm };
    match &kind[..] {
        "1.2.840.113549.1.1.1" | "1.2.840.113549.1.1.10" => in_pkcs1(&key),
        "1.2.840.10045.3.1.7" => Ok(Material::P256(key)),
        "1.3.132.0.34" => Ok(Material::P384(key)),
        "1.3.132.0.35" => Ok(Material::P521(key)),
        "1.3.101.112" => Ok(Material::Ed25519(key)),
        other => Err(format!(
            "keys of type {other} are not supported; use RSA, P-256, P-384, P-521 or Ed25519"
        )),
    }
}

fn in_pkcs1(der: &[u8]) -> Result<Material, String> {
    let (modulus, exponent) = x509::rsa_numbers(der).ok_or(DAMAGED)?;
    rsa(modulus, exponent)
}
