//! Finds the topics that a link chooses, and makes their copies follow them: creates and grows them, and copies their settings.

use std::collections::BTreeSet;
use std::sync::Arc;

use thetis_catalog::config::{CLEANUP_POLICY, PROFILE, SEGMENT_RECORDS};
use thetis_catalog::{
    CatalogError, FOLLOWED_SETTINGS, Format, Origin, SitePart, SitePolicies, Topic, TopicSpec,
};
use thetis_kafka::wire::{DescribeConfigsResult, ErrorCode};
use thetis_kafka::{SITE, Site};
use thetis_types::{ColdSort, set_of};

use super::policies::{self, Spaces};
use super::{Purpose, Round, acls, settings, uncopied};
use crate::baseline::Overtaken;
use crate::choice;
use crate::fault::Fault;
use crate::records::RESCUED;
use crate::remarks::{Outcome, Remarks};
use crate::remote::Remote;
use crate::source::{self, Listing, Source, told};

/// A topic of the source, as its copy is to be.
pub(crate) struct Chosen {
    /// With the settings that it follows.
    pub(crate) spec: TopicSpec,
    source_id: String,
    /// As it holds at the source.
    retention: settings::SourceRetention,
    inherits_limit: bool,
    /// From a source that is a Thetis.
    site: Option<Site>,
    policies: Option<SitePolicies>,
    copy: Option<Arc<Topic>>,
}

/// What a link would copy now.
pub(crate) struct Survey {
    /// Only the topics that it chooses.
    pub(crate) listing: Listing,
    pub(crate) chosen: Vec<Chosen>,
    /// Why topics cannot be copied.
    pub(crate) problems: Remarks,
    notes: Remarks,
}

/// Fails if a topic cannot be copied, but copies the others.
pub(crate) fn copy(round: &Round<'_>, source: &mut Source) -> Result<Outcome, Fault> {
    if round.writes() {
        forget_drills(round)?;
    }
    let (mut survey, outcome) = Survey::copy(round, source)?;
    survey.problems.retain(|it| round.is_about(it));
    match survey.problems.sentences("topic") {
        problems if problems.is_empty() => Ok(outcome),
        problems => Err(problems.join("; ").into()),
    }
}

/// A topic that has failed over and was then deleted is copied again, once its rescued records are deleted too.
fn forget_drills(round: &Round<'_>) -> Result<(), Fault> {
    let (here, link) = (round.here(), &round.link.name);
    let (switches, mut gone) = (here.records.switches(link), Vec::new());
    for (name, ..) in switches.decided().filter(|(_, it, _)| it.is_failover) {
        if here.catalog.find(name)?.is_none()
            && here.catalog.find(&format!("{name}{RESCUED}"))?.is_none()
        {
            gone.push((name, None));
        }
    }
    if !gone.is_empty() {
        here.records.put_switches(link, &switches, &gone)?;
        here.records.catch_up()?;
    }
    Ok(())
}

impl Survey {
    /// Copies topics, settings and policies, as far as the round writes.
    pub(crate) fn copy(round: &Round<'_>, source: &mut Source) -> Result<(Survey, Outcome), Fault> {
        let (here, mut outcome) = (round.here(), Outcome::default());
        let baseline = round.baseline(policies::KIND)?;
        let mut survey = Survey::of(round.remote, source)?;
        let spaces = survey.spaces(round, source, &mut outcome)?;
        let of_pulsar = survey.chosen.iter().filter(|it| it.policies.is_some());
        let new = set_of(of_pulsar.clone().filter(|it| it.is_new()).map(|it| &it.spec.name[..]));
        let names = [set_of(of_pulsar.map(|it| &it.spec.name[..])), new];
        outcome.differences = uncopied::differences(round, source, &survey.listing, names)?;
        survey.copy_acls_first(round, source)?;
        let _writing = round.lock()?;
        let mut own_spaces = Spaces::new();
        if let Some(site) = here.catalog.hooks.site_state() {
            outcome.add(policies::copy(round, &*site, baseline, &spaces)?);
            own_spaces = site.spaces()?;
        }
        outcome.differences.extend(survey.apply(round, &own_spaces).sentences("topic"));
        outcome.notes.extend(survey.notes.sentences("topic"));
        Ok((survey, outcome))
    }

    /// A new copy must not exist before its ACLs, and their own round may be late, or fail. Without them it waits.
    fn copy_acls_first(&mut self, round: &Round<'_>, source: &mut Source) -> Result<(), Fault> {
        let is_guarded = round.remote.definition.copies_acls && round.here().access.obeys_rules();
        if !(round.writes() && is_guarded && self.chosen.iter().any(Chosen::is_new)) {
            return Ok(());
        }
        match acls::copy(round, source) {
            Ok(_) => {}
            Err(fault) if fault.is::<Overtaken>() => return Err(fault),
            Err(fault) => {
                for new in self.chosen.extract_if(.., |it| it.is_new()) {
                    self.problems
                        .add(&new.spec.name, format_args!("it waits for its ACLs: {fault}"));
                }
            }
        }
        Ok(())
    }

    fn of(remote: &Remote, source: &mut Source) -> Result<Survey, Fault> {
        let here = &remote.here;
        let (mut listing, mut notes) = (source.list(None)?, Remarks::default());
        let (switches, link) = (here.records.switches(&remote.name), &remote.definition);
        let copies = set_of(here.copies(&remote.name).iter().map(|it| it.name.clone()));
        listing.topics.retain(|name, topic| {
            if topic.is_internal || switches.is_decided(name) {
                return false;
            }
            // A copy stays one if the choice changes.
            let is_chosen = remote.chooses(name) || copies.contains(name);
            let fits = choice::any_fits(&link.topics, name) && !choice::any_fits(&link.exclude, name);
            if fits && !is_chosen && name.starts_with('_') {
                notes.add(name, "a name that begins with _ is not copied, unless --topics has a name that begins so");
            }
            is_chosen && topic.error_code == ErrorCode::None
        });
        let names = Vec::from_iter(listing.topics.keys().cloned());
        let names = Vec::from_iter(names.iter().map(String::as_str));
        let mut survey =
            Survey { listing, chosen: Vec::new(), problems: Remarks::default(), notes };
        let mut of_thetis = BTreeSet::new();
        source.describe(None, &names, None, |result| {
            if result.configs.iter().any(|it| it.name == PROFILE) {
                of_thetis.insert(result.resource_name.clone());
            }
            survey.choose(remote, &result)
        })?;
        survey.chosen.cold_sort_by(|a, b| a.spec.name.cmp(&b.spec.name));
        let names = Vec::from_iter(of_thetis.iter().map(String::as_str));
        let keys = [SITE, SitePart::Policies.key()];
        source.describe(None, &names, Some(&keys), |result| survey.add_site(&result))?;
        survey.chosen.retain(|it| it.spec.partitions > 0);
        Ok(survey)
    }

    /// The source's tenants and namespaces that the link copies.
    fn spaces(
        &self,
        round: &Round<'_>,
        source: &mut Source,
        outcome: &mut Outcome,
    ) -> Result<Spaces, Fault> {
        let has_pulsar = self.chosen.iter().any(|it| it.policies.is_some());
        let Some(site) = round.here().catalog.hooks.site_state() else {
            let note = "Pulsar's subscriptions, schemas and policies are not copied; set pulsar.listen on the nodes here";
            outcome.notes.extend(has_pulsar.then(|| note.to_owned()));
            return Ok(Spaces::new());
        };
        let may_have = has_pulsar || self.chosen.is_empty();
        let listed = may_have.then(|| policies::read(round, source)).transpose()?.flatten();
        if has_pulsar && listed.is_none() {
            let note = "namespaces without topics are not copied; that needs a source of release 0.5.0, and the right DescribeConfigs on its cluster";
            outcome.notes.push(note.to_owned());
        }
        let mut spaces = listed.unwrap_or_default();
        for chosen in &self.chosen {
            if let Some((told, name)) =
                chosen.policies.as_ref().zip(site.namespace_of(&chosen.spec.name))
            {
                let tenant = name.split('/').next().map(str::to_owned);
                spaces.extend(tenant.zip(told.tenant.clone()));
                spaces.insert(name, told.namespace.clone().unwrap_or_default());
            }
        }
        Ok(spaces)
    }

    fn choose(&mut self, remote: &Remote, result: &DescribeConfigsResult) -> Result<(), Fault> {
        let name = &result.resource_name;
        let Some(topic) = self.listing.topics.get(name) else { return Ok(()) };
        let copy = remote.here.catalog.find(name)?;
        let problem = match (result.error_code, copy.as_ref().map(|it| it.origin())) {
            (ErrorCode::UnknownTopicOrPartition, _) => return Ok(()),
            (ErrorCode::TopicAuthorizationFailed, _) => {
                "the link's user lacks the right DescribeConfigs at the source".to_owned()
            }
            (ErrorCode::None, Some(None)) => {
                "it exists here and is not a copy; delete it here, or leave it out with --exclude"
                    .to_owned()
            }
            (ErrorCode::None, Some(Some(Origin { link, .. }))) if link != remote.name => {
                format!("the link {link} copies it; leave it out with --exclude")
            }
            // Its partitions say that it was created again.
            (ErrorCode::None, Some(Some(it)))
                if self.listing.same(name, it.source_id).is_none() =>
            {
                return Ok(());
            }
            (ErrorCode::None, _) => {
                if !remote.chooses(name) {
                    self.notes
                        .add(name, "it is left out, but stays a copy until you delete it here");
                }
                let configs = settings::of(&remote.here, result, &mut self.notes);
                let partitions = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
                let kept = copy.as_ref().and_then(|it| Some(it.origin()?.source_id.to_owned()));
                self.chosen.push(Chosen {
                    inherits_limit: settings::inherits_limit(result, &configs),
                    spec: TopicSpec {
                        name: name.clone(),
                        partitions,
                        format: Format::Kafka,
                        configs,
                    },
                    source_id: kept.unwrap_or_else(|| source::source_id(topic.topic_id, false)),
                    retention: settings::retention(result),
                    site: None,
                    policies: None,
                    copy,
                });
                return Ok(());
            }
            (code, _) => format!("its settings cannot be read: {code}"),
        };
        self.problems.add(name, problem);
        Ok(())
    }

    /// Completes a topic whose source is a Thetis.
    fn add_site(&mut self, result: &DescribeConfigsResult) -> Result<(), Fault> {
        let name = &result.resource_name;
        let place = self.chosen.binary_search_by(|it| it.spec.name.cmp(name));
        let (Ok(place), Some(topic)) = (place, self.listing.topics.get(name)) else {
            return Ok(());
        };
        let chosen = &mut self.chosen[place];
        if result.error_code == ErrorCode::UnknownTopicOrPartition {
            chosen.spec.partitions = 0;
            return Ok(());
        }
        let site = told::<Site>(result, SITE)?;
        let is_site = chosen.copy.is_none() || source::is_site(&chosen.source_id);
        let Some(site) = site.filter(|_| is_site) else {
            let why = "Pulsar's messages arrive converted, and without subscriptions; upgrade the source before the first copy";
            self.notes.add(name, why);
            return Ok(());
        };
        if site.configs.get(SEGMENT_RECORDS).is_some_and(|it| it != "0") {
            self.problems
                .add(name, "a topic with segments cannot be copied; leave it out with --exclude");
            chosen.spec.partitions = 0;
        }
        chosen.spec.format = site.format;
        chosen.source_id = source::source_id(topic.topic_id, true);
        chosen.policies = told::<Option<_>>(result, SitePart::Policies.key())?.flatten();
        chosen.site = Some(site);
        Ok(())
    }

    /// Makes the copies as they are to be. What fails for a topic is added to the problems. Returns what a comparison has found.
    fn apply(&mut self, round: &Round<'_>, own_spaces: &Spaces) -> Remarks {
        let (here, link) = (round.here(), &round.link.name);
        let (mut new, mut differences) = (Vec::new(), Remarks::default());
        // A switch may have ended while the source was asked.
        let switches = here.records.switches(link);
        for chosen in self.chosen.iter_mut().filter(|it| !switches.is_decided(&it.spec.name)) {
            match chosen.follow(round, own_spaces) {
                Ok(Some(how)) if round.purpose == Purpose::Comparison => {
                    differences.add(&chosen.spec.name, how)
                }
                Ok(_) if chosen.is_new() && round.writes() => new.push(chosen.as_copy(link)),
                Ok(_) => {}
                Err(fault) => self.problems.add(&chosen.spec.name, fault),
            }
        }
        let names = Vec::from_iter(new.iter().map(|it| it.name.clone()));
        let created = if new.is_empty() { Vec::new() } else { here.catalog.create_copies(new) };
        for (name, created) in names.iter().zip(created) {
            match created {
                // Another node may have been faster. If it was a client, the next survey says so.
                Ok(_) | Err(CatalogError::Exists { .. }) => {}
                Err(error) => self.problems.add(name, error),
            }
        }
        differences
    }
}

impl Chosen {
    pub(crate) fn is_new(&self) -> bool {
        self.copy.is_none()
    }

    fn as_copy(&self, link: &str) -> TopicSpec {
        let mut spec = self.spec.clone();
        spec.configs.extend([Origin { link, source_id: &self.source_id }.setting()]);
        spec
    }

    /// A default of Kafka's becomes a setting here, and must spare unacknowledged messages as any default does.
    fn spare_backlog(&self, round: &Round<'_>) -> Result<(), Fault> {
        if let Some(pulsar) =
            round.here().catalog.hooks.site_state().filter(|_| self.inherits_limit)
            && let Some(copy) = &self.copy
            && let Some(own) = serde_json::from_value(pulsar.export(copy, SitePart::Policies)?)?
        {
            pulsar.import_policies(&copy.name, Some(copy.id), &own, true, round.writes())?;
        }
        Ok(())
    }

    /// Returns whether the copy had other policies.
    fn follow_policies(&mut self, round: &Round<'_>, own_spaces: &Spaces) -> Result<bool, Fault> {
        let Some(site) = &self.site else { return self.spare_backlog(round).map(|()| false) };
        let (pulsar, name) = (round.here().catalog.hooks.site_state(), &self.spec.name);
        let theirs = self.policies.as_ref().and_then(|it| it.namespace.as_ref());
        let ours = pulsar.as_ref().and_then(|it| own_spaces.get(&it.namespace_of(name)?));
        let policies = [theirs, ours].map(|it| it?.get("retention"));
        let keeps_backlog = settings::keep_retention(
            round.here(),
            &mut self.spec.configs,
            (site, &self.retention),
            policies,
        );
        let both = pulsar.zip(self.policies.as_ref());
        both.map_or(Ok(false), |(pulsar, theirs)| {
            let copy = self.copy.as_ref().map(|it| it.id);
            pulsar.import_policies(name, copy, theirs, keeps_backlog, round.writes())
        })
    }

    /// Returns how the copy has differed, if it has.
    fn follow(&mut self, round: &Round<'_>, own_spaces: &Spaces) -> Result<Option<String>, Fault> {
        // First: they have the ledgers of Pulsar's message ids, also those of new partitions.
        let had_other_policies = self.follow_policies(round, own_spaces)?;
        let (TopicSpec { name, partitions, configs, .. }, here) = (&self.spec, round.here());
        let Some(copy) = &self.copy else { return Ok(Some("it is not copied yet".to_owned())) };
        let grows = *partitions > copy.partition_count();
        let other = FOLLOWED_SETTINGS
            .iter()
            .copied()
            .find(|it| configs.get(*it) != copy.configs().set().get(*it));
        let other = other
            .or(grows.then_some("number of partitions"))
            .or(had_other_policies.then_some("policy"));
        let difference = other.map(|it| format!("it has another {it} at the source"));
        if !round.writes() || difference.is_none() {
            return Ok(difference);
        }
        let by_default = here.catalog.defaults().typed().cleanup.compacts;
        let compacts = configs.get(CLEANUP_POLICY).map_or(by_default, |it| it.contains("compact"));
        if copy.config().cleanup.compacts && !compacts {
            // The copy may have compacted records since the source stopped doing so.
            let gaps = Vec::from_iter(copy.partitions.iter().map(|it| (it.id(), 0)));
            here.records.add_gaps(&round.link.name, &gaps)?;
        }
        let configured = here.catalog.configure_copy(copy, configs);
        match configured
            .and_then(|()| grows.then(|| here.catalog.grow_copy(name, *partitions)).transpose())
        {
            // Another node was faster.
            Ok(_)
            | Err(CatalogError::Contended { .. } | CatalogError::PartitionsNotMore { .. }) => {
                Ok(difference)
            }
            Err(error) => Err(error.into()),
        }
    }
}
