//! Users with passwords: add, list, remove. The password is salted and hashed here, and does not leave this process.

use std::num::NonZeroU32;

use bytes::Bytes;
use thetis_access::{ITERATIONS_DEFAULT, Mechanism};
use thetis_kafka::wire::{
    AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest, ErrorCode,
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use thetis_types::spelling::nearest;

use super::{Client, ClientError};

/// A mechanism and its number in the protocol.
const MECHANISMS: [(i8, Mechanism); 2] = [(1, Mechanism::Sha256), (2, Mechanism::Sha512)];

impl Client {
    /// The users and the mechanisms by which they can log in.
    pub fn users(&mut self) -> Result<Vec<(String, Vec<&'static str>)>, ClientError> {
        let answer = self.retrying(|client| {
            let answer = client.ask(&DescribeUserScramCredentialsRequest::default())?;
            let what = || "list users".to_owned();
            ClientError::check(answer.error_code, answer.error_message.as_deref(), what)?;
            Ok(answer)
        })?;
        let name = |number| MECHANISMS.iter().find(|it| it.0 == number).map(|it| it.1.name());
        let users = answer.results.into_iter().map(|user| {
            let infos = user.credential_infos.iter();
            (user.user, infos.filter_map(|info| name(info.mechanism)).collect())
        });
        Ok(users.collect())
    }

    /// Gives a user a password, and makes the user if there is none.
    pub fn add_user(&mut self, name: &str, password: &str) -> Result<(), ClientError> {
        let salt = [(); 2].map(|()| self.target.entropy.next_u64().to_be_bytes()).concat();
        let iterations = NonZeroU32::new(ITERATIONS_DEFAULT).expect("it is not zero");
        let upsertions = MECHANISMS.map(|(mechanism, with)| ScramCredentialUpsertion {
            name: name.to_owned(),
            mechanism,
            iterations: i32::try_from(ITERATIONS_DEFAULT).expect("it is small"),
            salt: Bytes::copy_from_slice(&salt),
            salted_password: with.salted(password, &salt, iterations).into(),
        });
        let upsertions = upsertions.into();
        let request = AlterUserScramCredentialsRequest { upsertions, deletions: Vec::new() };
        self.alter_user(&request, || format!("add user {name}"))
    }

    /// Takes all credentials of a user away; with `validate_only` it only finds out whether there are any.
    pub fn remove_user(&mut self, name: &str, validate_only: bool) -> Result<(), ClientError> {
        let users = self.users()?;
        let Some((_, known)) = users.iter().find(|(user, _)| user == name) else {
            let nearest = nearest(name, users.iter().map(|(user, _)| user.as_str()));
            let meant = nearest.map(|user| format!("; did you mean {user}?")).unwrap_or_default();
            let why = format!("there is no such user{meant}");
            let what = || format!("remove user {name}");
            return ClientError::check(ErrorCode::ResourceNotFound, Some(&why), what);
        };
        if validate_only {
            return Ok(());
        }
        let is_meant = |with: &Mechanism| known.contains(&with.name());
        let deletions =
            MECHANISMS.iter().filter(|(_, with)| is_meant(with)).map(|(mechanism, _)| {
                ScramCredentialDeletion { name: name.to_owned(), mechanism: *mechanism }
            });
        let deletions = deletions.collect();
        let request = AlterUserScramCredentialsRequest { deletions, upsertions: Vec::new() };
        self.alter_user(&request, || format!("remove user {name}"))
    }

    fn alter_user(
        &mut self,
        request: &AlterUserScramCredentialsRequest,
        what: impl Fn() -> String,
    ) -> Result<(), ClientError> {
        let answer = self.ask(request)?;
        answer.results.iter().try_for_each(|user| {
            ClientError::check(user.error_code, user.error_message.as_deref(), &what)
        })
    }
}
