//! The dry run of a link: what it would copy, which rights it lacks, and what has no counterpart here. Changes nothing.

use thetis_access::Operation;
use thetis_kafka::wire::{EARLIEST_TIMESTAMP, ErrorCode, LATEST_TIMESTAMP};
use thetis_meta::keyspace;
use thetis_report::links::{LinkPlan, PlannedTopic};
use thetis_types::set_of;

use crate::client::ClientError;
use crate::fault::Fault;
use crate::link::Link;
use crate::remote::Remote;
use crate::source::{Source, lacks};
use crate::state::topics::Survey;
use crate::state::{Purpose, Round, acls, groups};

/// Blocks.
pub(crate) fn make(remote: &Remote) -> LinkPlan {
    let mut plan = LinkPlan::default();
    if remote.here.catalog.view().level < keyspace::LINK_DEFINITIONS.level {
        let why = "this cluster may have nodes that do not support links; finish its upgrade with `thetis cluster upgrade`";
        plan.problems.push(why.to_owned());
    }
    if let Err(fault) = fill(remote, &mut remote.source(), &mut plan) {
        plan.problems.push(with_remedy(remote, &fault));
    }
    match &remote.schemas {
        Some(schemas) => {
            let mut conflicts = Vec::new();
            plan.schemas = schemas.plan(&mut conflicts).unwrap_or_else(|fault| {
                conflicts.push(fault.to_string());
                0
            });
            plan.problems.extend(conflicts);
            let note = "until the link has finished, the schema registry here is in the mode IMPORT, and accepts no new schemas; the source's modes, and the settings of subjects without versions, are not copied";
            plan.notes.push(note.to_owned());
        }
        None => plan.notes.push(
            "the schemas of a registry are not copied; to copy them, name it with --registry"
                .to_owned(),
        ),
    }
    plan
}

fn fill(remote: &Remote, source: &mut Source, plan: &mut LinkPlan) -> Result<(), Fault> {
    plan.source_cluster_id = source.list(Some(Vec::new()))?.cluster_id;
    if plan.source_cluster_id.as_deref() == Some(remote.here.broker.cluster_id()) {
        return Err("the source is this cluster; name the brokers of another one".into());
    }
    let link = Link::new(&remote.name, remote.here.clone());
    let round = Round { link: &link, remote, purpose: Purpose::Plan, only: None };
    let (mut survey, outcome) = Survey::copy(&round, source)?;
    for chosen in survey.chosen.iter().filter(|it| it.is_new()) {
        if let Err(error) = remote.here.catalog.check(&chosen.spec) {
            survey.problems.add(&chosen.spec.name, error);
        }
    }
    check_rights(remote, source, &mut survey)?;
    plan.problems.extend(survey.problems.sentences("topic"));
    plan.notes.extend(outcome.sentences());
    if survey.listing.topics.is_empty() {
        plan.notes
            .push("the source shows the link's user no topic that the link chooses".to_owned());
    }
    // This also finds a broker that cannot be reached at the address that the source tells.
    let starts = source.offsets(&survey.listing, EARLIEST_TIMESTAMP, false)?;
    let ends = source.offsets(&survey.listing, LATEST_TIMESTAMP, false)?;
    for spec in survey.chosen.iter().map(|it| &it.spec) {
        let count = |index: i32| {
            let name = (spec.name.clone(), index);
            u64::try_from(ends.get(&name)?.checked_sub(*starts.get(&name)?)?).ok()
        };
        let records =
            (0..spec.partitions.cast_signed()).filter_map(count).fold(0, u64::saturating_add);
        plan.topics.push(PlannedTopic {
            topic: spec.name.clone(),
            partitions: spec.partitions,
            records,
        });
    }
    let names = set_of(plan.topics.iter().map(|it| it.topic.clone()));
    match groups::plan(source, &names) {
        Ok((count, notes)) => {
            plan.groups = count;
            plan.notes.extend(notes);
        }
        Err(fault) => plan.problems.push(fault.to_string()),
    }
    let (outcome, count) = acls::copy_and_count(&round, source)?;
    plan.acls = count;
    plan.notes.extend(outcome.sentences());
    Ok(())
}

/// Also of the topics that are named in full, which the source hides from a user without the right.
fn check_rights(remote: &Remote, source: &mut Source, survey: &mut Survey) -> Result<(), Fault> {
    let named =
        remote.definition.topics.iter().filter(|it| !it.contains('*') && remote.chooses(it));
    let names = set_of(named.chain(survey.listing.topics.keys()).map(String::as_str));
    for (name, topic) in source.list_with(Some(names.into_iter().collect()), true)?.topics {
        let problem = match topic.error_code {
            ErrorCode::TopicAuthorizationFailed => {
                "the link's user lacks the rights Read and DescribeConfigs at the source"
            }
            ErrorCode::UnknownTopicOrPartition => {
                "the source has no such topic; check its name, or end the name with * to wait for it"
            }
            _ if lacks(topic.topic_authorized_operations, Operation::Read) => {
                "the link's user lacks the right Read at the source"
            }
            _ => continue,
        };
        survey.problems.add(&name, problem);
    }
    Ok(())
}

fn with_remedy(remote: &Remote, fault: &Fault) -> String {
    let (has_tls, has_login) = (remote.target.tls.is_some(), remote.has_login());
    let remedy = match fault.downcast_ref::<ClientError>() {
        Some(ClientError::Unreachable { named_by: Some(_), .. }) => {
            "the source advertises this address, so all nodes here must reach it"
        }
        Some(ClientError::Unreachable { .. }) if has_tls => {
            "check the address, and --source-tls-ca"
        }
        Some(ClientError::Unreachable { .. }) => "check the address; all nodes here must reach it",
        Some(ClientError::NotKafka { .. }) if has_tls => {
            "if the source asks for a certificate, give --source-tls-certificate"
        }
        Some(ClientError::NotKafka { .. }) => "if the source uses TLS, give --source-tls-ca",
        Some(ClientError::Lost { .. }) if !has_login => {
            "if the source asks for a user, give --source-login"
        }
        Some(ClientError::Refused { code: ErrorCode::UnsupportedSaslMechanism, .. }) => {
            "choose one with --source-mechanism, or with sasl.mechanism in --source-login"
        }
        Some(ClientError::Refused { code: ErrorCode::SaslAuthenticationFailed, .. }) => {
            "check --source-login"
        }
        Some(ClientError::Refused { code: ErrorCode::IllegalSaslState, .. }) => {
            "leave out --source-login"
        }
        _ => return fault.to_string(),
    };
    format!("{fault}; {remedy}")
}
