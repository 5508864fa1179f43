//! The users' credentials (KIP-554): what tools like kafka-configs see and change of them.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use thetis_access::{Change, Credential, ITERATIONS_MAX, ITERATIONS_MIN, Mechanism};

use super::{Client, blocking};
use crate::broker::Broker;
use crate::error_codes::{Fault, outcome};
use crate::wire::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, AlteredScramUser, ApiKey,
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse, ErrorCode,
    ScramCredentialInfo, ScramCredentialUpsertion, ScramUser,
};

/// The protocol's number of a mechanism.
fn number(mechanism: Mechanism) -> i8 {
    match mechanism {
        Mechanism::Sha256 => 1,
        Mechanism::Sha512 => 2,
    }
}

fn mechanism(of: i8) -> Result<Mechanism, Fault> {
    let found = Mechanism::ALL.into_iter().find(|mechanism| number(*mechanism) == of);
    found.ok_or_else(|| (ErrorCode::UnsupportedSaslMechanism, format!("no SCRAM mechanism {of}")))
}

pub(super) fn describe(
    broker: &Broker,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let users = &broker.access.state().users;
    let asked = request.users.unwrap_or_default().into_iter().map(|user| user.name);
    let mut asked: Vec<String> = asked.collect();
    if asked.is_empty() {
        asked = blocking(|| users.keys().cloned().collect());
    }
    let mut counts = BTreeMap::<_, usize>::new();
    blocking(|| asked.into_iter().for_each(|name| *counts.entry(name).or_default() += 1));
    let results = counts.into_iter().map(|(user, count)| {
        let refused =
            |code, why: &str| ScramUser { user: user.clone(), ..(code, why.to_owned()).into() };
        match users.get(&user) {
            _ if count > 1 => refused(ErrorCode::DuplicateResource, "the user is named twice"),
            None => refused(ErrorCode::ResourceNotFound, "there is no such user"),
            Some(credentials) => {
                let infos = credentials.values().map(|credential| ScramCredentialInfo {
                    mechanism: number(credential.mechanism()),
                    iterations: i32::try_from(credential.iterations()).unwrap_or(i32::MAX),
                });
                let credential_infos = infos.collect();
                ScramUser { user, credential_infos, ..ScramUser::default() }
            }
        }
    });
    DescribeUserScramCredentialsResponse {
        results: blocking(|| results.collect()),
        ..Default::default()
    }
}

/// Changes credentials. Of a user for whom one change is refused, nothing is changed.
pub(super) fn alter(
    broker: &Broker,
    request: AlterUserScramCredentialsRequest,
    client: &Client,
) -> AlterUserScramCredentialsResponse {
    let deletions = request.deletions.into_iter().map(|deletion| {
        let of = mechanism(deletion.mechanism).and_then(|mechanism| {
            let state = broker.access.state();
            let known = state.users.get(&deletion.name);
            match known.is_some_and(|known| known.contains_key(&mechanism)) {
                true => Ok(Change::RemoveCredential(deletion.name.clone(), mechanism)),
                false => {
                    Err((ErrorCode::ResourceNotFound, "there is no such credential".to_owned()))
                }
            }
        });
        (deletion.name, deletion.mechanism, of)
    });
    let upsertions = request.upsertions.into_iter().map(|upsertion| {
        let state = broker.access.state();
        let present = state.users.get(&upsertion.name).into_iter().flat_map(|it| it.values());
        let change = credential(&upsertion).map(|it| it.newer_than(present));
        let change = change.map(|it| Change::AddCredential(upsertion.name.clone(), it));
        let change = change.and_then(|it| match it.check() {
            Ok(()) => Ok(it),
            Err(why) => Err((ErrorCode::UnacceptableCredential, why)),
        });
        (upsertion.name, upsertion.mechanism, change)
    });
    let mut seen = BTreeSet::new();
    let mut users = BTreeMap::<String, Result<Vec<Change>, Fault>>::new();
    for (name, mechanism, mut change) in deletions.chain(upsertions) {
        if name.is_empty() {
            change = Err((ErrorCode::UnacceptableCredential, "the user has no name".to_owned()));
        }
        if broker.access.is_admin(&name) && !matches!(change, Ok(Change::RemoveCredential(..))) {
            let why = "the password of this user is in the file of access.admin_file; change it there, on every node";
            change = Err((ErrorCode::UnacceptableCredential, why.to_owned()));
        }
        if !seen.insert((name.clone(), mechanism)) {
            let why = "the credential is changed twice in the request".to_owned();
            change = Err((ErrorCode::DuplicateResource, why));
        }
        let changes = users.entry(name).or_insert_with(|| Ok(Vec::new()));
        match (changes.as_mut(), change) {
            (Ok(changes), Ok(change)) => changes.push(change),
            (Ok(_), Err(refusal)) => *changes = Err(refusal),
            (Err(_), _) => {}
        }
    }
    let allowed = users.values().filter_map(|changes| changes.as_ref().ok());
    let changes = allowed.flatten().cloned().collect();
    let written = client.change_access(broker, ApiKey::AlterUserScramCredentials, changes);
    let results = users
        .into_iter()
        .map(|(user, changes)| AlteredScramUser { user, ..outcome(changes.and(written.clone())) });
    AlterUserScramCredentialsResponse { results: results.collect(), ..Default::default() }
}

fn credential(wish: &ScramCredentialUpsertion) -> Result<Credential, Fault> {
    let unacceptable = |why: String| (ErrorCode::UnacceptableCredential, why);
    let mechanism = mechanism(wish.mechanism)?;
    if wish.salt.is_empty() || wish.salted_password.is_empty() {
        return Err(unacceptable("salt and password must not be empty".to_owned()));
    }
    let iterations = u32::try_from(wish.iterations).ok().and_then(NonZeroU32::new);
    let iterations = iterations.filter(|it| (ITERATIONS_MIN..=ITERATIONS_MAX).contains(&it.get()));
    let iterations = iterations.ok_or_else(|| {
        unacceptable(format!("iterations are {ITERATIONS_MIN} to {ITERATIONS_MAX}"))
    })?;
    let salt = wish.salt.to_vec();
    Ok(Credential::of_salted(mechanism, &wish.salted_password, salt, iterations))
}
