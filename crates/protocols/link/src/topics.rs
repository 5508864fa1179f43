//! Finds the topics that a link chooses, and makes their copies follow them: creates and grows them, and copies their settings.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;
use thetis_catalog::config::{LINK, PROFILE};
use thetis_catalog::{
    CatalogError, ConfigKey, FOLLOWED_SETTINGS, Format, Origin, SitePart, Topic, TopicSpec,
};
use thetis_kafka::wire::{DescribeConfigsResult, ErrorCode, MetadataTopic};
use thetis_kafka::{SITE, Site};

use crate::client::SOURCE_TOPIC;
use crate::fault::Fault;
use crate::here::Here;
use crate::remote::Remote;
use crate::source::{self, Listing, Source, told};

const MIN_IN_SYNC: &str = "min.insync.replicas";
/// Names in one sentence.
const NAMED_MAX: usize = 10;

/// A topic of the source, as its copy is to be.
pub(crate) struct Chosen {
    /// With the settings that it follows.
    pub(crate) spec: TopicSpec,
    source_id: String,
    /// From a second site.
    policies: Option<Value>,
    copy: Option<Arc<Topic>>,
}

/// Sentences about topics. Each is said once, with the topics that it is about.
#[derive(Default)]
pub(crate) struct Remarks(BTreeMap<String, BTreeSet<String>>);

impl Remarks {
    pub(crate) fn add(&mut self, topic: &str, remark: impl ToString) {
        self.0.entry(remark.to_string()).or_default().insert(topic.to_owned());
    }

    pub(crate) fn sentences(&self) -> Vec<String> {
        let sentence = |(remark, topics): (&String, &BTreeSet<String>)| {
            let noun = if topics.len() == 1 { "topic" } else { "topics" };
            Some(format!("{noun} {}: {remark}", some_of(topics.clone())?))
        };
        self.0.iter().filter_map(sentence).collect()
    }
}

/// What a link would copy now.
pub(crate) struct Survey {
    /// Only the topics that it chooses.
    pub(crate) listing: Listing,
    pub(crate) chosen: Vec<Chosen>,
    /// Why topics cannot be copied.
    pub(crate) problems: Remarks,
    pub(crate) notes: Remarks,
}

impl Survey {
    pub(crate) fn of(here: &Here, remote: &Remote, source: &mut Source) -> Result<Survey, Fault> {
        let mut listing = source.list(None)?;
        let switches = here.records.switches(&remote.name);
        listing.topics.retain(|name, topic| {
            // A copy stays one if the choice changes.
            let is_copy = || {
                here.catalog
                    .get(name)
                    .is_some_and(|it| it.origin().is_some_and(|it| it.link == remote.name))
            };
            (remote.chooses(name) || is_copy())
                && !topic.is_internal
                && !switches.is_decided(name)
                && topic.error_code == ErrorCode::None
        });
        let names = Vec::from_iter(listing.topics.keys().cloned());
        let names = Vec::from_iter(names.iter().map(String::as_str));
        let (problems, notes) = Default::default();
        let mut survey = Survey { listing, chosen: Vec::new(), problems, notes };
        let mut of_thetis = BTreeSet::new();
        source.describe(None, &names, None, |result| {
            if result.configs.iter().any(|it| it.name == PROFILE) {
                of_thetis.insert(result.resource_name.clone());
            }
            survey.choose(here, remote, &result)
        })?;
        survey.chosen.sort_by(|a, b| a.spec.name.cmp(&b.spec.name));
        let of_thetis = Vec::from_iter(of_thetis.iter().map(String::as_str));
        let keys = [SITE, SitePart::Policies.key()];
        source.describe(None, &of_thetis, Some(&keys), |result| survey.add_site(&result))?;
        survey.chosen.retain(|it| it.spec.partitions > 0);
        Ok(survey)
    }

    fn choose(
        &mut self,
        here: &Here,
        remote: &Remote,
        result: &DescribeConfigsResult,
    ) -> Result<(), Fault> {
        let name = &result.resource_name;
        let Some(topic) = self.listing.topics.get(name) else { return Ok(()) };
        let copy = here.catalog.find(name)?;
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
                let configs = settings(here, result, &mut self.notes);
                self.chosen.push(Chosen::new(name, topic, configs, copy));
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
        let Some(Site { format, mut configs }) = site.filter(|_| is_site) else {
            let why = "Pulsar's messages arrive converted, and without subscriptions; upgrade the source before the first copy";
            self.notes.add(name, why);
            return Ok(());
        };
        if configs.get(thetis_catalog::config::SEGMENT_RECORDS).is_some_and(|it| it != "0") {
            self.problems
                .add(name, "a topic with segments cannot be copied; leave it out with --exclude");
            chosen.spec.partitions = 0;
        }
        // Their retention is the policies', unless they set one themselves.
        if format != Format::Kafka {
            chosen.spec.configs.retain(|key, _| configs.remove(key).is_some());
        }
        chosen.spec.format = format;
        chosen.source_id = source::source_id(topic.topic_id, true);
        chosen.policies = told(result, SitePart::Policies.key())?;
        Ok(())
    }

    /// Makes the copies as they are to be. What fails for a topic is added to the problems.
    pub(crate) fn apply(&mut self, here: &Here, link: &str) {
        let mut new = Vec::new();
        for chosen in &self.chosen {
            match chosen.follow(here) {
                Ok(()) if chosen.copy.is_none() => new.push(chosen.as_copy(link)),
                Ok(()) => {}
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
    }
}

impl Chosen {
    fn new(
        name: &str,
        topic: &MetadataTopic,
        configs: BTreeMap<String, String>,
        copy: Option<Arc<Topic>>,
    ) -> Chosen {
        let partitions = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
        let kept = copy.as_ref().and_then(|it| Some(it.origin()?.source_id.to_owned()));
        Chosen {
            spec: TopicSpec { name: name.to_owned(), partitions, format: Format::Kafka, configs },
            source_id: kept.unwrap_or_else(|| source::source_id(topic.topic_id, false)),
            policies: None,
            copy,
        }
    }

    pub(crate) fn is_new(&self) -> bool {
        self.copy.is_none()
    }

    fn as_copy(&self, link: &str) -> TopicSpec {
        let mut spec = self.spec.clone();
        spec.configs.extend([Origin { link, source_id: &self.source_id }.setting()]);
        spec
    }

    fn follow(&self, here: &Here) -> Result<(), Fault> {
        let TopicSpec { name, partitions, configs, .. } = &self.spec;
        // First: they have the ledgers of Pulsar's message ids, also those of new partitions.
        if let (Some(policies), Some(site)) = (&self.policies, here.catalog.site_state()) {
            site.import(name, SitePart::Policies, policies, None)?;
        }
        let Some(copy) = &self.copy else { return Ok(()) };
        let followed = here.catalog.configure_copy(copy, configs).and_then(|()| {
            match *partitions > copy.partition_count() {
                true => here.catalog.grow_copy(name, *partitions).map(drop),
                false => Ok(()),
            }
        });
        match followed {
            // Another node was faster.
            Err(CatalogError::Contended { .. } | CatalogError::PartitionsNotMore { .. }) => Ok(()),
            followed => Ok(followed?),
        }
    }
}

/// The settings that a copy follows. A default of the source is set, too, if this cluster has another.
fn settings(
    here: &Here,
    result: &DescribeConfigsResult,
    notes: &mut Remarks,
) -> BTreeMap<String, String> {
    let (topic, mut configs) = (&result.resource_name, BTreeMap::new());
    let nodes = here.catalog.view().nodes.len().max(1);
    let count = |text: &str| text.parse::<usize>().unwrap_or(0);
    for config in result.configs.iter().filter(|it| it.name != LINK) {
        let (name, Some(value)) = (&config.name, &config.value) else { continue };
        let key = ConfigKey::find(name);
        let is_other = key.is_some_and(|key| here.catalog.defaults().get(key).0 != value);
        // A Thetis tells no source of its own settings.
        let is_set =
            config.config_source == SOURCE_TOPIC || (name.starts_with("thetis.") && is_other);
        let why = match key {
            Some(key) if FOLLOWED_SETTINGS.contains(&key.name) => match key.check(value) {
                _ if !is_set && !is_other => continue,
                // A default of the source must not make writes less safe than this cluster's own.
                _ if !is_set
                    && name == MIN_IN_SYNC
                    && count(value) < count(here.catalog.defaults().get(key).0) =>
                {
                    continue;
                }
                Ok(()) if name == MIN_IN_SYNC && count(value) > nodes => {
                    "this cluster has fewer nodes".to_owned()
                }
                Ok(()) => {
                    configs.insert(name.clone(), value.clone());
                    continue;
                }
                Err(error) => error.to_string(),
            },
            _ if !is_set => continue,
            Some(_) if name.starts_with("thetis.") => "each site chooses its own".to_owned(),
            Some(_) => "it does not apply to a copy here".to_owned(),
            None => "Thetis has no such setting".to_owned(),
        };
        notes.add(topic, format_args!("the setting {name} is not copied: {why}"));
    }
    configs
}

/// The first few names, and how many more there are. `None` if there are none.
pub(crate) fn some_of(names: BTreeSet<String>) -> Option<String> {
    let more = names.len().saturating_sub(NAMED_MAX);
    let named = Vec::from_iter(names.into_iter().take(NAMED_MAX)).join(", ");
    Some(if more > 0 { format!("{named} and {more} more") } else { named })
        .filter(|it| !it.is_empty())
}
