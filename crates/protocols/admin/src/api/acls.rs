//! ACLs. They are the same for all protocols.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_access::{Change, Operation, Pattern, Permission, Resource, Rule, canonical_host};

use super::{Error, Listed, NoParams, Page, Paging, Request, Routes};
use crate::Backend;

/// ACLs that one request adds.
const ADDED_MAX: usize = 1000;

operations! {
    /// List ACLs
    pub LIST_ACLS: "GET /api/v1/acls", [Describe on Cluster],
        list(ListAcls) -> Page<Rule>;
    /// Add ACLs; one that exists stays as it is
    pub ADD_ACLS: "POST /api/v1/acls", [Alter on Cluster].changes(),
        add(NoParams, Acls) -> Acls;
    /// Delete the ACLs that fit all given values
    pub DELETE_ACLS: "DELETE /api/v1/acls", [Alter on Cluster].changes(),
        delete(DeleteAcls) -> Acls;
}

/// ACLs that are added or deleted.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Acls {
    /// The ACLs.
    pub acls: Vec<Rule>,
}

/// Which ACLs are meant.
#[derive(Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AclFilter {
    /// Only for this kind of resource.
    pub resource: Option<Resource>,
    /// Only with this pattern.
    pub pattern: Option<Pattern>,
    /// Only with exactly this name or prefix.
    pub name: Option<String>,
    /// Only of this principal, such as `User:alice`.
    pub principal: Option<String>,
    /// Only with this host.
    pub host: Option<String>,
    /// Only for this operation.
    pub operation: Option<Operation>,
    /// Only those that allow, or those that deny.
    pub permission: Option<Permission>,
}

impl AclFilter {
    fn fits(&self, acl: &Rule) -> bool {
        self.resource.is_none_or(|it| it == acl.resource)
            && self.pattern.is_none_or(|it| it == acl.pattern)
            && self.name.as_ref().is_none_or(|it| *it == acl.name)
            && self.principal.as_ref().is_none_or(|it| acl.is_of(it))
            && self.host.as_ref().is_none_or(|it| canonical_host(it) == canonical_host(&acl.host))
            && self.operation.is_none_or(|it| it == acl.operation)
            && self.permission.is_none_or(|it| it == acl.permission)
    }
}

/// Which ACLs to list.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct ListAcls {
    /// Only ACLs whose principal or name contains this.
    #[serde(default)]
    pub search: String,
    /// What to look for.
    #[serde(flatten)]
    pub filter: AclFilter,
    /// Which page.
    #[serde(flatten)]
    pub paging: Paging,
}

/// Which ACLs to delete.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct DeleteAcls {
    /// What to look for.
    #[serde(flatten)]
    pub filter: AclFilter,
    /// Only say which would be deleted.
    #[serde(default)]
    pub dry_run: bool,
}

fn list(
    request: &Request,
    ListAcls { search, filter, paging }: ListAcls,
) -> Result<Page<Rule>, Error> {
    request.backend.access.check_listable().map_err(Error::unavailable)?;
    let has_text = |acl: &Rule| acl.principal.contains(&search) || acl.name.contains(&search);
    paging.page_of(request, |needed| {
        let state = request.backend.access.state();
        let mut found = state.rules.iter().filter(|it| filter.fits(it) && has_text(it));
        let items = Vec::from_iter(found.by_ref().take(needed).cloned());
        let total = match search.is_empty() && filter == AclFilter::default() {
            true => state.rules.iter().len(),
            false => items.len() + found.count(),
        };
        Ok(Listed { items, total, unanswered: Vec::new() })
    })
}

/// Otherwise anybody could prepare rights for the day on which they are enforced.
pub(super) fn check_enforced(backend: &Backend) -> Result<(), Error> {
    match backend.access.obeys_rules() {
        true => Ok(()),
        false => Err(Error::conflict("ACLs are not enforced here; set access.enforce_acls")),
    }
}

/// Refuses an ACL that is too long, or could never apply.
pub(super) fn check_new(acl: &Rule) -> Result<(), Error> {
    acl.check().and_then(|()| Change::AddRule(acl.clone()).check()).map_err(Error::invalid)?;
    acl.check_effect().map_err(Error::invalid)
}

/// Refuses the full name of Pulsar's default namespace in the prefix of an ALLOW. Its topics are stored without it.
///
/// # Errors
/// The reason, in words for the user.
pub fn check_allowed_prefix(written: &str) -> Result<(), String> {
    match written.strip_prefix("persistent://public/default/").filter(|it| !it.is_empty()) {
        None => Ok(()),
        Some(rest) => Err(format!(
            "the prefix {written} would also cover the tenants that begin with {rest}; write {rest} if that is meant"
        )),
    }
}

fn add(request: &Request, _: NoParams, added: Acls) -> Result<Acls, Error> {
    check_enforced(&request.backend)?;
    if added.acls.len() > ADDED_MAX {
        let count = added.acls.len();
        return Err(Error::invalid(format!(
            "{count} ACLs are too many; add {ADDED_MAX} at a time"
        )));
    }
    added.acls.iter().try_for_each(check_new)?;
    request.change_access(added.acls.iter().cloned().map(Change::AddRule).collect())?;
    Ok(added)
}

fn delete(request: &Request, DeleteAcls { filter, dry_run }: DeleteAcls) -> Result<Acls, Error> {
    check_enforced(&request.backend)?;
    if filter == AclFilter::default() {
        return Err(Error::invalid("this would delete all ACLs; name a principal or a resource"));
    }
    let access = &request.backend.access;
    let revoke_saved = || revoke_saved(&request.backend, &|it| filter.fits(it), dry_run);
    let saved = revoke_saved()?;
    // Another node may have added one a moment ago.
    access.read().map_err(Error::unavailable)?;
    let mut acls =
        Vec::from_iter(access.state().rules.iter().filter(|it| filter.fits(it)).cloned());
    if !dry_run {
        request.change_access(acls.iter().cloned().map(Change::RemoveRule).collect())?;
    }
    acls.extend(saved.into_iter().chain(revoke_saved()?));
    acls.sort_unstable();
    acls.dedup();
    Ok(Acls { acls })
}

/// Revokes permissions of deleted topics, which a restore would bring back. Returns them.
pub(super) fn revoke_saved(
    backend: &Backend,
    is_revoked: &dyn Fn(&Rule) -> bool,
    dry_run: bool,
) -> Result<Vec<Rule>, Error> {
    let is_revoked = |key: &_| thetis_access::rule_in(key).is_some_and(|it| is_revoked(&it));
    let saved = backend.catalog.undo.drop_saved(&is_revoked, dry_run)?;
    Ok(saved.iter().filter_map(thetis_access::rule_in).collect())
}
