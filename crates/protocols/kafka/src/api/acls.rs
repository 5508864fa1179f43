//! ACLs as Kafka's tools see and change them: the numbers of the protocol, filters, and what is refused.

use thetis_access::{
    ANY_NAME, Change, Operation, Pattern, Permission, Resource, Rule, canonical_host,
};
use thetis_catalog::CatalogError;

use super::{Client, blocking};
use crate::broker::Broker;
use crate::error_codes::{self, Fault, invalid_request, outcome};
use crate::wire::{
    AclCreation, AclDescription, AclFilter, ApiKey, CreateAclsRequest, CreateAclsResponse,
    DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsRequest, DeleteAclsResponse,
    DescribeAclsResource, DescribeAclsResponse, ErrorCode,
};

/// In a filter: whatever it is.
const ANY: i8 = 1;
/// In a filter: all ACLs that are about a resource of the name.
const MATCH: i8 = 2;

const RESOURCES: [(i8, Resource); 6] = [
    (2, Resource::Topic),
    (3, Resource::Group),
    (4, Resource::Cluster),
    (5, Resource::TransactionalId),
    (6, Resource::DelegationToken),
    (7, Resource::User),
];
const PATTERNS: [(i8, Pattern); 2] = [(3, Pattern::Literal), (4, Pattern::Prefixed)];
const PERMISSIONS: [(i8, Permission); 2] = [(2, Permission::Deny), (3, Permission::Allow)];

fn number<T: PartialEq>(table: &[(i8, T)], value: &T) -> i8 {
    table.iter().find(|(_, known)| known == value).map_or(0, |(number, _)| *number)
}

/// What a number means; the refusal names it as `what`.
fn meaning<T: Copy>(table: &[(i8, T)], number: i8, what: &str) -> Result<T, Fault> {
    let found = table.iter().find(|(known, _)| *known == number).map(|(_, value)| *value);
    found.ok_or_else(|| invalid_request(format!("{number} is no {what} of an ACL")))
}

fn operation(number: i8) -> Result<Operation, Fault> {
    let found = Operation::ALL.into_iter().find(|operation| *operation as i8 == number);
    found.ok_or_else(|| invalid_request(format!("{number} is no operation of an ACL")))
}

fn check_enforced(broker: &Broker) -> Result<(), Fault> {
    let why = "ACLs are not enforced here; set access.enforce_acls";
    match broker.access.obeys_rules() {
        true => Ok(()),
        false => Err((ErrorCode::SecurityDisabled, why.to_owned())),
    }
}

pub(super) fn describe(broker: &Broker, filter: AclFilter) -> Result<DescribeAclsResponse, Fault> {
    let listable = broker.access.check_listable();
    let mut acls = matching(broker, &filter)?;
    listable.map_err(|why| (ErrorCode::KafkaStorageError, why.to_owned()))?;
    blocking(|| acls.sort());
    let about =
        |a: &Rule, b: &Rule| (a.resource, a.pattern, &a.name) == (b.resource, b.pattern, &b.name);
    let resources = acls.chunk_by(about).map(|acls| DescribeAclsResource {
        resource_type: number(&RESOURCES, &acls[0].resource),
        resource_name: acls[0].name.clone(),
        pattern_type: number(&PATTERNS, &acls[0].pattern),
        acls: acls.iter().map(described).collect(),
    });
    Ok(DescribeAclsResponse { resources: resources.collect(), ..DescribeAclsResponse::default() })
}

fn described(acl: &Rule) -> AclDescription {
    AclDescription {
        principal: acl.principal.clone(),
        host: acl.host.clone(),
        operation: acl.operation as i8,
        permission_type: number(&PERMISSIONS, &acl.permission),
    }
}

pub(super) fn create(
    broker: &Broker,
    request: CreateAclsRequest,
    client: &Client,
) -> CreateAclsResponse {
    // Each has its own outcome, so one that the store would refuse must not go with the others.
    let check = |wish| {
        let acl = check_enforced(broker).and_then(|()| acl_of(wish))?;
        broker.access.check_enforceable(&acl).map_err(error_codes::of_access)?;
        Ok(acl)
    };
    let checked: Vec<Result<Rule, Fault>> = request.creations.into_iter().map(check).collect();
    let changes = checked.iter().flatten().cloned().map(Change::AddRule);
    let written = client.change_access(broker, ApiKey::CreateAcls, changes.collect());
    let results = checked.into_iter().map(|checked| outcome(checked.and(written.clone())));
    CreateAclsResponse { results: results.collect(), ..CreateAclsResponse::default() }
}

/// The ACL that the numbers of the protocol mean.
///
/// # Errors
/// It has no counterpart here.
pub fn acl_of(wish: AclCreation) -> Result<Rule, (ErrorCode, String)> {
    let acl = Rule {
        resource: meaning(&RESOURCES, wish.resource_type, "resource type")?,
        pattern: meaning(&PATTERNS, wish.resource_pattern_type, "pattern type")?,
        name: wish.resource_name,
        principal: wish.principal,
        host: wish.host,
        operation: operation(wish.operation)?,
        permission: meaning(&PERMISSIONS, wish.permission_type, "permission type")?,
    };
    acl.check().map_err(invalid_request)?;
    Change::AddRule(acl.clone()).check().map_err(invalid_request)?;
    Ok(acl)
}

pub(super) fn delete(
    broker: &Broker,
    request: DeleteAclsRequest,
    client: &Client,
) -> DeleteAclsResponse {
    let revoked = revoke_from_deleted_topics(broker, &request.filters);
    let found: Vec<_> = request.filters.iter().map(|filter| matching(broker, filter)).collect();
    let changes = found.iter().flatten().flatten().cloned().map(Change::RemoveRule);
    let written =
        revoked.and_then(|()| client.change_access(broker, ApiKey::DeleteAcls, changes.collect()));
    let written = written.and_then(|()| revoke_from_deleted_topics(broker, &request.filters));
    let results =
        found.into_iter().map(|found| match found.and_then(|acls| written.clone().and(Ok(acls))) {
            Ok(acls) => DeleteAclsFilterResult {
                matching_acls: acls.into_iter().map(deleted).collect(),
                ..DeleteAclsFilterResult::default()
            },
            Err(fault) => fault.into(),
        });
    DeleteAclsResponse { filter_results: results.collect(), ..DeleteAclsResponse::default() }
}

fn revoke_from_deleted_topics(broker: &Broker, filters: &[AclFilter]) -> Result<(), Fault> {
    let tests = Vec::from_iter(filters.iter().filter_map(|it| test_of(it).ok()));
    let is_revoked =
        |key: &_| thetis_access::rule_in(key).is_some_and(|acl| tests.iter().any(|it| it(&acl)));
    let revoke = || -> Result<(), CatalogError> {
        if !broker.catalog.undo.drop_saved(&is_revoked, false)?.is_empty() {
            // A restore may have put them back a moment ago.
            broker.access.read()?;
        }
        Ok(())
    };
    blocking(revoke).map_err(|error| {
        let why =
            format!("some ACLs may remain, or come back with a restored topic: {error}; try again");
        (ErrorCode::UnknownServerError, why)
    })
}

fn deleted(acl: Rule) -> DeleteAclsMatchingAcl {
    let AclDescription { principal, host, operation, permission_type } = described(&acl);
    DeleteAclsMatchingAcl {
        resource_type: number(&RESOURCES, &acl.resource),
        resource_name: acl.name,
        pattern_type: number(&PATTERNS, &acl.pattern),
        principal,
        host,
        operation,
        permission_type,
        ..DeleteAclsMatchingAcl::default()
    }
}

fn matching(broker: &Broker, filter: &AclFilter) -> Result<Vec<Rule>, Fault> {
    check_enforced(broker)?;
    let test = test_of(filter)?;
    let is_meant = |acl: &&Rule| test(acl);
    let rules = &broker.access.state().rules;
    Ok(match filter.resource_name_filter.as_ref().filter(|_| filter.pattern_type_filter != MATCH) {
        Some(name) => rules.named(name).filter(is_meant).cloned().collect(),
        None => blocking(|| rules.iter().filter(is_meant).cloned().collect()),
    })
}

/// Whether an ACL fits the filter.
fn test_of(filter: &AclFilter) -> Result<impl Fn(&Rule) -> bool, Fault> {
    fn unless_any<T>(
        number: i8,
        read: impl Fn(i8) -> Result<T, Fault>,
    ) -> Result<Option<T>, Fault> {
        if number == ANY { Ok(None) } else { read(number).map(Some) }
    }
    let kind =
        unless_any(filter.resource_type_filter, |it| meaning(&RESOURCES, it, "resource type"))?;
    let pattern = match filter.pattern_type_filter {
        MATCH => None,
        other => unless_any(other, |it| meaning(&PATTERNS, it, "pattern type"))?,
    };
    let operation = unless_any(filter.operation, operation)?;
    let permission =
        unless_any(filter.permission_type, |it| meaning(&PERMISSIONS, it, "permission type"))?;
    let is_named = move |acl: &Rule| match &filter.resource_name_filter {
        None => true,
        Some(name) if filter.pattern_type_filter != MATCH => acl.name == *name,
        Some(name) => match acl.pattern {
            Pattern::Literal => acl.name == *name || acl.name == ANY_NAME,
            Pattern::Prefixed => name.starts_with(&acl.name),
        },
    };
    let host = filter.host_filter.as_deref().map(canonical_host);
    Ok(move |acl: &Rule| {
        kind.is_none_or(|kind| acl.resource == kind)
            && pattern.is_none_or(|pattern| acl.pattern == pattern)
            && operation.is_none_or(|operation| acl.operation == operation)
            && permission.is_none_or(|permission| acl.permission == permission)
            && filter.principal_filter.as_ref().is_none_or(|it| *it == acl.principal)
            && host.as_ref().is_none_or(|it| *it == canonical_host(&acl.host))
            && is_named(acl)
    })
}
