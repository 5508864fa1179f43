//! ACLs. They are the same for all protocols.

use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_access::{
    ANY_NAME, Change, Operation, Pattern, Permission, Resource, Rule, canonical_host,
};
use thetis_catalog::split_partition_name;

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
    let Rule { name, host, .. } = acl;
    // An ALLOW for no host is soon noticed, but a DENY is not.
    let is_host = host == ANY_NAME || canonical_host(host).parse::<IpAddr>().is_ok();
    if acl.permission == Permission::Deny && !is_host {
        return Err(Error::invalid(format!(
            "a DENY for the host {host:?} would never apply; write one IP address, or * for all hosts"
        )));
    }
    if acl.resource == Resource::Topic && name.starts_with("persistent://") {
        return Err(Error::invalid(format!(
            "an ACL on {name:?} would never apply; use the name that `thetis topic list` shows, not Pulsar's full name"
        )));
    }
    Ok(())
}

/// Refuses a name that no request is checked against: the long name of a topic in the default namespace, and in a DENY, that of
/// a partition.
pub(super) fn check_spelling(Backend { catalog, .. }: &Backend, acl: &Rule) -> Result<(), Error> {
    let Rule { resource, name, .. } = acl;
    if *resource != Resource::Topic || catalog.get(name).is_some() {
        return Ok(());
    }
    let is_exact_deny = (acl.permission, acl.pattern) == (Permission::Deny, Pattern::Literal);
    let whole = split_partition_name(name).map(|(topic, _)| topic);
    let why = match (name.strip_prefix("public/default/").filter(|it| !it.is_empty()), whole) {
        (Some(meant), _) => format!("{name} means {meant}; use that name"),
        (_, Some(topic)) if is_exact_deny && catalog.get(topic).is_some() => {
            format!("{name} is a partition, and has the ACLs of its topic; name {topic}")
        }
        _ => return Ok(()),
    };
    Err(Error::invalid(why))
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
    let mut denials = added.acls.iter().filter(|it| it.permission == Permission::Deny);
    denials.try_for_each(|it| check_spelling(&request.backend, it))?;
    request.change_access(added.acls.iter().cloned().map(Change::AddRule).collect())?;
    Ok(added)
}

fn delete(request: &Request, DeleteAcls { filter, dry_run }: DeleteAcls) -> Result<Acls, Error> {
    check_enforced(&request.backend)?;
    if filter == AclFilter::default() {
        return Err(Error::invalid("this would delete all ACLs; name a principal or a resource"));
    }
    let access = &request.backend.access;
    // Another node may have added one a moment ago.
    access.read().map_err(Error::unavailable)?;
    let mut acls =
        Vec::from_iter(access.state().rules.iter().filter(|it| filter.fits(it)).cloned());
    acls.sort_unstable();
    if !dry_run {
        request.change_access(acls.iter().cloned().map(Change::RemoveRule).collect())?;
    }
    Ok(Acls { acls })
}
