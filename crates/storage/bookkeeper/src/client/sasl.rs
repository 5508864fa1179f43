//! The client's side of SASL DIGEST-MD5 (RFC 2831), by which bookies and ZooKeeper check passwords.

use std::path::Path;
use std::sync::Arc;

use md5::{Digest as _, Md5};
use thetis_types::clock::Entropy;

use super::Error;

/// A user with a password.
pub(super) struct Login {
    user: String,
    password: String,
    entropy: Arc<dyn Entropy>,
}

/// The answer to a challenge.
pub(super) struct Proof {
    pub(super) ours: String,
    /// What a server that knows the password says to that.
    pub(super) theirs: String,
}

impl Login {
    /// Reads a file with the line `USER:PASSWORD`.
    pub(super) fn read(
        file: Option<&Path>,
        entropy: &Arc<dyn Entropy>,
    ) -> Result<Option<Login>, Error> {
        let Some(file) = file else { return Ok(None) };
        let login = thetis_input::secret::login(file, |warning| tracing::warn!("{warning}"));
        let login = login.map_err(|error| Error::Invalid(error.to_string()))?;
        Ok(Some(Login { user: login.user, password: login.password, entropy: Arc::clone(entropy) }))
    }

    pub(super) fn answer(&self, challenge: &[u8], service: &str) -> Proof {
        let random = format!("{:016x}{:016x}", self.entropy.next_u64(), self.entropy.next_u64());
        prove(&self.user, &self.password, &String::from_utf8_lossy(challenge), service, &random)
    }
}

pub(super) fn prove(
    user: &str,
    password: &str,
    challenge: &str,
    service: &str,
    random: &str,
) -> Proof {
    let field = |name| {
        challenge
            .split(',')
            .find_map(|it| it.strip_prefix(name))
            .unwrap_or_default()
            .trim_matches('"')
    };
    let (realm, nonce) = (field("realm="), field("nonce="));
    let hex = |bytes: &[u8]| format!("{:032x}", u128::from_be_bytes(Md5::digest(bytes).into()));
    let secret = Md5::digest([user, realm, password].map(latin_if_possible).join(&b':'));
    let key = hex(&[&secret[..], format!(":{nonce}:{random}").as_bytes()].concat());
    let sign = |method: &str| {
        let request = hex(format!("{method}:{service}").as_bytes());
        hex(format!("{key}:{nonce}:00000001:{random}:auth:{request}").as_bytes())
    };
    let (response, user) = (sign("AUTHENTICATE"), user.replace('\\', "\\\\").replace('"', "\\\""));
    let ours = format!(
        "charset=utf-8,username=\"{user}\",realm=\"{realm}\",nonce=\"{nonce}\",nc=00000001,cnonce=\"{random}\",\
         digest-uri=\"{service}\",response={response},qop=auth"
    );
    Proof { ours, theirs: format!("rspauth={}", sign("")) }
}

fn latin_if_possible(text: &str) -> Vec<u8> {
    text.chars().map(u8::try_from).collect::<Result<_, _>>().unwrap_or_else(|_| text.into())
}
