//! Copies the ACLs of the chosen topics, and those of groups and transactional ids. One that the link has added goes again
//! when the source revokes it. No ACL makes anyone an administrator here.

use std::collections::{BTreeMap, BTreeSet};

use thetis_access::{ANY_NAME, Change, Operation, Pattern, Resource, Rule};
use thetis_kafka::wire::{
    AclCreation, DescribeAclsRequest, DescribeClientQuotasRequest, ErrorCode,
};
use thetis_schema::Digest;

use crate::client::ClientError;
use crate::fault::Fault;
use crate::here::Here;
use crate::remote::Remote;
use crate::source::Source;
use crate::topics::some_of;

/// ACLs that one link copies: their checksums must fit a metadata value.
const ACLS_MAX: usize = 40_000;
/// In a filter: whatever it is.
const ANY: i8 = 1;

/// The ACLs that a link would copy now.
#[derive(Default)]
pub(crate) struct Acls {
    /// By their checksums.
    pub(crate) rules: BTreeMap<u64, Rule>,
    pub(crate) notes: Vec<String>,
}

impl Acls {
    /// `topics` are those that the link copies or has copied.
    pub(crate) fn read(
        here: &Here,
        source: &mut Source,
        topics: &BTreeSet<String>,
    ) -> Result<Acls, Fault> {
        let response = source.client.ask(&DescribeAclsRequest {
            resource_type_filter: ANY,
            resource_name_filter: None,
            pattern_type_filter: ANY,
            principal_filter: None,
            host_filter: None,
            operation: ANY,
            permission_type: ANY,
        })?;
        match response.error_code {
            ErrorCode::SecurityDisabled => return Ok(Acls::default()),
            ErrorCode::ClusterAuthorizationFailed => {
                return Err("the link's user lacks the right Describe on the source's cluster; grant it, or use --acls off".into());
            }
            code => ClientError::check(code, response.error_message.as_deref(), || {
                "read the ACLs".into()
            })?,
        }
        let (mut acls, mut left_out) = (Acls::default(), BTreeSet::new());
        for resource in &response.resources {
            for acl in &resource.acls {
                let rule = thetis_kafka::acl_of(AclCreation {
                    resource_type: resource.resource_type,
                    resource_name: resource.resource_name.clone(),
                    resource_pattern_type: resource.pattern_type,
                    principal: acl.principal.clone(),
                    host: acl.host.clone(),
                    operation: acl.operation,
                    permission_type: acl.permission_type,
                });
                match rule {
                    Ok(rule) if is_copied(&rule, topics) => {
                        drop(acls.rules.insert(checksum(&rule), rule))
                    }
                    Ok(rule) if rule.resource == Resource::Topic => {}
                    Ok(rule) => drop(left_out.insert(format!(
                        "{} on the {}",
                        rule.principal,
                        rule.resource.name()
                    ))),
                    Err((_, why)) => drop(left_out.insert(format!("{} ({why})", acl.principal))),
                }
            }
        }
        if acls.rules.len() > ACLS_MAX {
            return Err(format!(
                "the source has more than {ACLS_MAX} ACLs for this link; use --acls off"
            )
            .into());
        }
        acls.notes.extend(some_of(left_out).map(|it| format!("ACLs are not copied for {it}")));
        acls.note_what_lacks(here);
        Ok(acls)
    }

    fn note_what_lacks(&mut self, here: &Here) {
        let state = here.access.state();
        let users = self.rules.values().filter_map(|it| it.principal.strip_prefix("User:"));
        let is_unknown = |it: &&str| {
            *it != ANY_NAME && !state.users.contains_key(*it) && !here.access.is_admin(it)
        };
        let unknown = some_of(users.filter(is_unknown).map(str::to_owned).collect());
        self.notes.extend(
            unknown.map(|it| format!("passwords cannot be copied; use `thetis user add` for {it}")),
        );
        if !self.rules.is_empty() && !here.access.obeys_rules() {
            self.notes
                .push("the copied ACLs have no effect until access.enforce_acls is set".to_owned());
        }
    }
}

/// Notes the quotas of the source, if it shows any.
pub(crate) fn note_quotas(source: &mut Source) -> Option<String> {
    let count = source.client.ask(&DescribeClientQuotasRequest::default()).ok()?.entries?.len();
    (count > 0).then(|| {
        format!(
            "the source's quotas for {count} users or clients are not copied; see `thetis quota`"
        )
    })
}

/// Makes the ACLs here follow those of the source. Returns what is not copied.
pub(crate) fn copy(
    here: &Here,
    remote: &Remote,
    source: &mut Source,
) -> Result<Vec<String>, Fault> {
    let link = &remote.name;
    // Before the source is asked: a node that is slow must not undo what a faster one has done.
    let (added, unchanged) = here.records.acls(link)?;
    let mut topics = BTreeSet::from_iter(here.copies(link).iter().map(|it| it.name.clone()));
    topics.extend(here.records.switches(link).0.into_keys());
    let Acls { rules, notes } = Acls::read(here, source, &topics)?;
    let state = here.access.state();
    let new = Vec::from_iter(rules.iter().filter(|(_, rule)| !state.rules.contains(rule)));
    let revoked = BTreeSet::from_iter(added.iter().copied().filter(|it| !rules.contains_key(it)));
    if new.is_empty() && revoked.is_empty() {
        return Ok(notes);
    }
    // At any crash, the record has all that the link has added.
    let removals = state.rules.iter().filter(|it| revoked.contains(&checksum(it)));
    here.access.change(removals.cloned().map(Change::RemoveRule).collect())?;
    let kept = added.difference(&revoked).chain(new.iter().map(|it| it.0)).copied().collect();
    if here.records.put_acls(link, &kept, unchanged)? {
        here.access.change(new.iter().map(|it| Change::AddRule(it.1.clone())).collect())?;
        let (added, removed) = (new.len(), revoked.len());
        tracing::info!(link, added, removed, "a link has copied ACLs");
    }
    Ok(notes)
}

fn is_copied(rule: &Rule, topics: &BTreeSet<String>) -> bool {
    match (rule.resource, rule.pattern) {
        (Resource::Topic, Pattern::Prefixed) => {
            topics.range(rule.name.clone()..).next().is_some_and(|it| it.starts_with(&rule.name))
        }
        (Resource::Topic, _) => rule.name == ANY_NAME || topics.contains(&rule.name),
        (Resource::Group | Resource::TransactionalId, _) => true,
        (Resource::Cluster, _) => {
            matches!(rule.operation, Operation::IdempotentWrite | Operation::Describe)
        }
        _ => false,
    }
}

fn checksum(rule: &Rule) -> u64 {
    let digest = Digest::of(Change::AddRule(rule.clone()).into_write().key.as_bytes());
    u64::from_le_bytes(*digest.as_bytes().first_chunk().expect("a digest has 32 bytes"))
}
