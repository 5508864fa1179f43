//! Who may administer what, and `.../permissions` of namespaces and topics.

use axum::http::{Method, StatusCode};
use serde_json::json;
use thetis_access::{Caller, Operation};

use super::{Answer, Answered, Asked, Failure};
use crate::front::Front;
use crate::permissions::{Grants, Scope};

/// Refuses a caller without the right on the cluster that the request needs.
pub(super) fn allow_cluster(caller: &Caller, asked: &Asked<'_>) -> Result<(), Failure> {
    let operation =
        if asked.method == Method::GET { Operation::Describe } else { Operation::Alter };
    if caller.may_all(operation) {
        return Ok(());
    }
    let reason = format!("{} lacks the right to {operation:?} for the cluster", caller.principal());
    Err(Failure::new(StatusCode::FORBIDDEN, reason))
}

/// The same, unless the caller is an administrator of the tenant.
pub(super) fn allow_tenant(
    front: &Front,
    caller: &Caller,
    tenant: &str,
    asked: &Asked<'_>,
) -> Result<(), Failure> {
    match allow_cluster(caller, asked) {
        Err(Failure { status, reason }) if !front.administers(caller, tenant) => {
            Err(Failure::new(status, format!("{reason}, and is no administrator of {tenant}")))
        }
        _ => Ok(()),
    }
}

/// Shows, grants or revokes. The permissions on `inherited` are shown with those on `scope`.
pub(super) fn act(
    front: &Front,
    scope: &Scope,
    inherited: Option<&Scope>,
    path: &[&str],
    asked: &Asked<'_>,
) -> Answered {
    let (role, actions) = match (&asked.method, path) {
        (&Method::GET, []) => {
            let mut all = inherited.map(|it| front.grants(it)).transpose()?.unwrap_or_default();
            for (role, own) in front.grants(scope)? {
                let actions = all.entry(role).or_default();
                actions.retain(|it| !own.contains(it));
                actions.extend(own);
            }
            return Ok(Answer::Is(json!(all)));
        }
        (&Method::POST, [_]) if !front.settings.access.obeys_rules() => {
            let reason = "ACLs are not enforced here; set access.enforce_acls";
            return Err(Failure::new(StatusCode::NOT_IMPLEMENTED, reason));
        }
        (&Method::POST, [role]) => (role, asked.read()?),
        (&Method::DELETE, [role]) => (role, Vec::new()),
        _ => return Err(Failure::nothing()),
    };
    front.grant(scope, &Grants::from([((*role).to_owned(), actions)]))?;
    Ok(Answer::Done)
}
