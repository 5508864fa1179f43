//! `.../permissions` of namespaces and topics.

use axum::http::{Method, StatusCode};
use serde_json::json;
use thetis_access::{Change, rule_in};
use thetis_types::map_of;
use tokio::task::block_in_place;

use super::message::{AdminRequest, AdminResponse, AdminResult, Failure};
use crate::error::Refused;
use crate::front::Front;
use crate::permissions::{Grants, Scope};

/// Shows, grants or revokes. The permissions on `inherited` are shown with those on `scope`.
pub(super) fn act(
    front: &Front,
    scope: &Scope,
    inherited: Option<&Scope>,
    path: &[&str],
    asked: &AdminRequest<'_>,
) -> AdminResult {
    let (role, actions) = match (&asked.method, path) {
        (&Method::GET, []) => {
            let mut all =
                inherited.map(|it| front.permissions.grants(it)).transpose()?.unwrap_or_default();
            for (role, own) in front.permissions.grants(scope)? {
                let actions = all.entry(role).or_default();
                actions.retain(|it| !own.contains(it));
                actions.extend(own);
            }
            return Ok(AdminResponse::Is(json!(all)));
        }
        (&Method::POST, [_]) if !front.settings.access.obeys_rules() => {
            let reason = "ACLs are not enforced here; set access.enforce_acls";
            return Err(Failure::new(StatusCode::NOT_IMPLEMENTED, reason));
        }
        (&Method::POST, [role]) => (role, asked.read()?),
        (&Method::DELETE, [role]) => (role, Vec::new()),
        _ => return Err(Failure::nothing()),
    };
    grant(front, scope, &map_of([((*role).to_owned(), actions)]))?;
    Ok(AdminResponse::Done)
}

/// Gives these roles exactly these actions. They lose the others also on deleted topics of that name, which a restore would bring back.
pub(super) fn grant(front: &Front, scope: &Scope, grants: &Grants) -> Result<(), Refused> {
    let changes = scope.changes(grants)?;
    let revoked = Vec::from_iter(changes.iter().filter_map(Change::removed_rule));
    let is_revoked = |key: &_| rule_in(key).is_some_and(|it| revoked.contains(&&it));
    let drop_saved = || match revoked.is_empty() {
        true => Ok(()),
        false => block_in_place(|| front.catalog.undo.drop_saved(&is_revoked, false)).map(drop),
    };
    drop_saved()?;
    front.permissions.grant(scope, grants)?;
    Ok(drop_saved()?)
}
