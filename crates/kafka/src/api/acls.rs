//! Rules as Kafka's tools see and change them: the numbers of the protocol, filters, and what is refused.

use thetis_access::{ANY_NAME, CLUSTER, Change, Operation, Pattern, Permission, Resource, Rule};

use crate::broker::Broker;
use crate::error_codes;
use crate::wire::{
    AclCreation, AclCreationResult, AclDescription, CreateAclsRequest, CreateAclsResponse,
    DeleteAclsFilter, DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsRequest,
    DeleteAclsResponse, DescribeAclsRequest, DescribeAclsResource, DescribeAclsResponse, ErrorCode,
};

/// Bytes of the texts in a rule: it is a key in metadata.
const RULE_BYTES_MAX: usize = 1024;

/// In a filter: whatever it is.
const ANY: i8 = 1;
/// In a filter: all rules that are about a resource of the name.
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

type Refusal = (ErrorCode, String);

fn number<T: PartialEq>(table: &[(i8, T)], value: &T) -> i8 {
    table.iter().find(|(_, known)| known == value).map_or(0, |(number, _)| *number)
}

/// What a number means; the refusal names it as `what`.
fn meaning<T: Copy>(table: &[(i8, T)], number: i8, what: &str) -> Result<T, Refusal> {
    let found = table.iter().find(|(known, _)| *known == number).map(|(_, value)| *value);
    found.ok_or_else(|| invalid(format!("{number} is no {what} of a rule")))
}

fn operation(number: i8) -> Result<Operation, Refusal> {
    let found = Operation::ALL.into_iter().find(|operation| *operation as i8 == number);
    found.ok_or_else(|| invalid(format!("{number} is no operation of a rule")))
}

fn invalid(why: String) -> Refusal {
    (ErrorCode::InvalidRequest, why)
}

/// Why there are no rules to speak of, unless there are.
fn disabled(broker: &Broker) -> Option<Refusal> {
    let why = "rules are not obeyed here; set access.obey_rules";
    (!broker.access.obeys_rules()).then(|| (ErrorCode::SecurityDisabled, why.to_owned()))
}

pub(super) fn describe(broker: &Broker, request: DescribeAclsRequest) -> DescribeAclsResponse {
    let filter = DeleteAclsFilter {
        resource_type_filter: request.resource_type_filter,
        resource_name_filter: request.resource_name_filter,
        pattern_type_filter: request.pattern_type_filter,
        principal_filter: request.principal_filter,
        host_filter: request.host_filter,
        operation: request.operation,
        permission_type: request.permission_type,
    };
    let found = disabled(broker).map_or_else(|| matching(broker, &filter), Err);
    let mut rules = match found {
        Ok(rules) => rules,
        Err((error_code, why)) => {
            let error_message = Some(why);
            return DescribeAclsResponse { error_code, error_message, ..Default::default() };
        }
    };
    rules.sort();
    let about =
        |a: &Rule, b: &Rule| (a.resource, a.pattern, &a.name) == (b.resource, b.pattern, &b.name);
    let resources = rules.chunk_by(about).map(|rules| DescribeAclsResource {
        resource_type: number(&RESOURCES, &rules[0].resource),
        resource_name: rules[0].name.clone(),
        pattern_type: number(&PATTERNS, &rules[0].pattern),
        acls: rules.iter().map(described).collect(),
    });
    DescribeAclsResponse { resources: resources.collect(), ..DescribeAclsResponse::default() }
}

fn described(rule: &Rule) -> AclDescription {
    AclDescription {
        principal: rule.principal.clone(),
        host: rule.host.clone(),
        operation: rule.operation as i8,
        permission_type: number(&PERMISSIONS, &rule.permission),
    }
}

pub(super) fn create(broker: &Broker, request: CreateAclsRequest) -> CreateAclsResponse {
    let checked = request.creations.into_iter().map(|wish| match disabled(broker) {
        Some(refusal) => Err(refusal),
        None => rule(wish),
    });
    let checked: Vec<Result<Rule, Refusal>> = checked.collect();
    let changes = checked.iter().flatten().cloned().map(Change::AddRule);
    let written = change(broker, changes);
    let results = checked.into_iter().map(|checked| {
        let (error_code, error_message) = checked.and(written.clone()).err().unzip();
        AclCreationResult { error_code: error_code.unwrap_or_default(), error_message }
    });
    CreateAclsResponse { results: results.collect(), ..CreateAclsResponse::default() }
}

fn change(broker: &Broker, changes: impl Iterator<Item = Change>) -> Result<(), Refusal> {
    let changes: Vec<_> = changes.collect();
    if changes.is_empty() {
        return Ok(());
    }
    let changed = broker.access.change(changes);
    changed.map_err(|failed| (error_codes::of_kind(failed.kind()), failed.to_string()))
}

fn rule(wish: AclCreation) -> Result<Rule, Refusal> {
    let rule = Rule {
        resource: meaning(&RESOURCES, wish.resource_type, "resource type")?,
        pattern: meaning(&PATTERNS, wish.resource_pattern_type, "pattern type")?,
        name: wish.resource_name,
        principal: wish.principal,
        host: wish.host,
        operation: operation(wish.operation)?,
        permission: meaning(&PERMISSIONS, wish.permission_type, "permission type")?,
    };
    if rule.name.is_empty() || rule.host.is_empty() {
        return Err(invalid("a rule names a resource and a host; * stands for all".to_owned()));
    }
    if rule.resource == Resource::Cluster && rule.name != CLUSTER {
        return Err(invalid(format!("the cluster's name is {CLUSTER}, not {}", rule.name)));
    }
    if rule.principal.split_once(':').is_none_or(|(kind, _)| kind.is_empty()) {
        let why = format!("{:?} is no principal; write it like User:alice", rule.principal);
        return Err(invalid(why));
    }
    if rule.name.len() + rule.principal.len() + rule.host.len() > RULE_BYTES_MAX {
        return Err(invalid(format!("the names of a rule have at most {RULE_BYTES_MAX} bytes")));
    }
    Ok(rule)
}

pub(super) fn delete(broker: &Broker, request: DeleteAclsRequest) -> DeleteAclsResponse {
    let found = request.filters.iter().map(|filter| match disabled(broker) {
        Some(refusal) => Err(refusal),
        None => matching(broker, filter),
    });
    let found: Vec<Result<Vec<Rule>, Refusal>> = found.collect();
    let changes = found.iter().flatten().flatten().cloned().map(Change::RemoveRule);
    let written = change(broker, changes);
    let results = found.into_iter().map(|found| {
        match found.and_then(|rules| written.clone().and(Ok(rules))) {
            Ok(rules) => DeleteAclsFilterResult {
                matching_acls: rules.into_iter().map(deleted).collect(),
                ..DeleteAclsFilterResult::default()
            },
            Err((error_code, why)) => {
                let error_message = Some(why);
                DeleteAclsFilterResult { error_code, error_message, ..Default::default() }
            }
        }
    });
    DeleteAclsResponse { filter_results: results.collect(), ..DeleteAclsResponse::default() }
}

fn deleted(rule: Rule) -> DeleteAclsMatchingAcl {
    let AclDescription { principal, host, operation, permission_type } = described(&rule);
    DeleteAclsMatchingAcl {
        resource_type: number(&RESOURCES, &rule.resource),
        resource_name: rule.name,
        pattern_type: number(&PATTERNS, &rule.pattern),
        principal,
        host,
        operation,
        permission_type,
        ..DeleteAclsMatchingAcl::default()
    }
}

fn matching(broker: &Broker, filter: &DeleteAclsFilter) -> Result<Vec<Rule>, Refusal> {
    fn unless_any<T>(
        number: i8,
        read: impl Fn(i8) -> Result<T, Refusal>,
    ) -> Result<Option<T>, Refusal> {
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
    let is_named = |rule: &Rule| match &filter.resource_name_filter {
        None => true,
        Some(name) if filter.pattern_type_filter != MATCH => rule.name == *name,
        Some(name) => match rule.pattern {
            Pattern::Literal => rule.name == *name || rule.name == ANY_NAME,
            Pattern::Prefixed => name.starts_with(&rule.name),
        },
    };
    let is_said = |said: &Option<String>, of: &String| said.as_ref().is_none_or(|said| said == of);
    let is_meant = |rule: &&Rule| {
        kind.is_none_or(|kind| rule.resource == kind)
            && pattern.is_none_or(|pattern| rule.pattern == pattern)
            && operation.is_none_or(|operation| rule.operation == operation)
            && permission.is_none_or(|permission| rule.permission == permission)
            && is_said(&filter.principal_filter, &rule.principal)
            && is_said(&filter.host_filter, &rule.host)
            && is_named(rule)
    };
    Ok(broker.access.state().rules.iter().filter(is_meant).cloned().collect())
}
