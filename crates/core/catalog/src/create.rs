//! Creating topics. Owns the checks of a new topic, and binding its name to its streams.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use thetis_meta::{Condition, MetaError, Write};

use crate::collision::{Claims, spelling};
use crate::copies::check_no_link;
use crate::error::CHANGE_TRIES_MAX;
use crate::names::{Claimed, check_name};
use crate::record::stream_spec;
use crate::restored::names::ReservedNames;
use crate::shards::Placement;
use crate::streams::admit;
use crate::topics::bytes_of;
use crate::{
    Catalog, CatalogError, Configs, Format, HeldLimits, PARTITIONS_MAX, Topic, TopicId,
    TopicRecord, TopicSpec, is_internal, segments,
};

type Created = Result<Arc<Topic>, CatalogError>;

/// What topics are created with, besides their specs.
#[derive(Clone, Copy)]
pub(crate) struct CreateOptions<'a> {
    placement: Placement,
    /// By the name of the topic: what its protection holds from its first record on.
    limits: Option<&'a BTreeMap<String, HeldLimits>>,
}

impl CreateOptions<'_> {
    pub(crate) const SPREAD: Self = CreateOptions { placement: Placement::Spread, limits: None };
    const LOCAL: Self = CreateOptions { placement: Placement::Local, limits: None };
}

impl TopicSpec {
    fn bytes(&self) -> usize {
        bytes_of(&self.name, self.partitions as usize, &self.configs)
    }
}

impl Catalog {
    /// Whether a topic of this spec could be created now.
    ///
    /// # Errors
    /// What creating it would return.
    pub fn check(&self, spec: &TopicSpec) -> Result<(), CatalogError> {
        check_no_link(spec)?;
        self.check_known(spec)?;
        match self.find(&spec.name)? {
            Some(_) => Err(CatalogError::Exists { name: spec.name.clone() }),
            None => self.check_total(&spec.name, spec.partitions as usize, spec.bytes()),
        }
    }

    /// [`Catalog::check`], but for topics that are not known here.
    fn check_known(&self, spec: &TopicSpec) -> Result<(), CatalogError> {
        check_name(&spec.name)?;
        if is_internal(&spec.name) && spec.format != Format::Kafka {
            let fault = "it is reserved for an internal topic";
            return Err(CatalogError::Name { name: spec.name.clone(), fault });
        }
        if spec.partitions == 0 || spec.partitions > PARTITIONS_MAX {
            let (count, max) = (spec.partitions, PARTITIONS_MAX);
            return Err(CatalogError::PartitionCount { count, max });
        }
        let configs = Configs::parse(&spec.configs, &self.defaults())?;
        configs.check_effect(None)?;
        self.setting_support.check(&spec.name, &configs, None)?;
        admit(&self.shards, &configs)?;
        match self.get(&spec.name) {
            Some(_) => Err(CatalogError::Exists { name: spec.name.clone() }),
            None => self.check_no_clash(spec),
        }
    }

    /// Creates a topic; it exists durably when this returns. Waits if an earlier topic of its name is still being deleted.
    ///
    /// # Errors
    /// The name is taken or not allowed, the spec is invalid, or metadata failed.
    pub fn create(&self, spec: TopicSpec) -> Result<Arc<Topic>, CatalogError> {
        self.create_all(vec![spec]).pop().expect("one outcome for each spec")
    }

    /// [`Catalog::create`] on this node, if it takes new partitions: for a client that [`View::node_for`](crate::View::node_for)
    /// has sent here.
    ///
    /// # Errors
    /// As [`Catalog::create`].
    pub fn create_here(&self, spec: TopicSpec) -> Result<Arc<Topic>, CatalogError> {
        check_no_link(&spec)?;
        self.creation_hold.check(&spec.name)?;
        self.create_placed(vec![spec], CreateOptions::LOCAL)
            .pop()
            .expect("one outcome for each spec")
    }

    /// Creates many topics with few flushes, each with its own outcome, in order.
    pub fn create_all(&self, specs: Vec<TopicSpec>) -> Vec<Result<Arc<Topic>, CatalogError>> {
        self.create_allowed(specs, CreateOptions::SPREAD, &|spec| {
            self.creation_hold.check(&spec.name)
        })
    }

    /// [`Catalog::create_all`] for the topics of a state file, which no [`crate::CreationHold`] keeps back. `limits` has, by
    /// name, what the protection of some of them is to hold.
    pub fn create_declared(
        &self,
        specs: Vec<TopicSpec>,
        limits: &BTreeMap<String, HeldLimits>,
    ) -> Vec<Result<Arc<Topic>, CatalogError>> {
        let options = CreateOptions { limits: Some(limits), ..CreateOptions::SPREAD };
        self.create_allowed(specs, options, &|_| Ok(()))
    }

    fn create_allowed(
        &self,
        specs: Vec<TopicSpec>,
        options: CreateOptions<'_>,
        check: &dyn Fn(&TopicSpec) -> Result<(), CatalogError>,
    ) -> Vec<Created> {
        let checks =
            Vec::from_iter(specs.iter().map(|it| check_no_link(it).and_then(|()| check(it))));
        let allowed = specs.into_iter().zip(&checks).filter(|it| it.1.is_ok()).map(|it| it.0);
        let mut made = self.create_placed(allowed.collect(), options).into_iter();
        let outcome =
            |check: Result<(), _>| check.and_then(|()| made.next().expect("one for each"));
        checks.into_iter().map(outcome).collect()
    }

    pub(crate) fn create_placed(
        &self,
        mut specs: Vec<TopicSpec>,
        options: CreateOptions<'_>,
    ) -> Vec<Result<Arc<Topic>, CatalogError>> {
        if let Err(error) = self.hooks.all().iter().try_for_each(|hooks| hooks.creating(&mut specs))
        {
            return vec![Err(error); specs.len()];
        }
        specs
            .iter_mut()
            .for_each(|spec| self.setting_support.drop_unreadable_defaults(&mut spec.configs));
        let names: Vec<&str> = specs.iter().map(|spec| spec.name.as_str()).collect();
        self.shards.await_confirmation();
        if self.stores().iter().any(|it| it.restore_hold().is_active()) {
            // Until the names that restored metadata lacks are reserved.
            self.loading.wait_for(|| None::<()>);
        }
        let (_act, deleting) = match self.deletions.lock_after_deletions(&names) {
            Ok(locked) => locked,
            Err(error) => return vec![Err(error); specs.len()],
        };
        let mut outcomes = self.create_claimed(&specs, &deleting, options);
        for _ in 1..CHANGE_TRIES_MAX {
            let is_contended = |it: &Created| matches!(it, Err(CatalogError::Contended { .. }));
            let again = specs.iter().zip(&mut outcomes).filter(|(_, it)| is_contended(it));
            let (again, places): (Vec<_>, Vec<_>) = again.map(|(it, at)| (it.clone(), at)).unzip();
            if again.is_empty() {
                break;
            }
            let repeated = self.create_claimed(&again, &deleting, options);
            places.into_iter().zip(repeated).for_each(|(place, outcome)| *place = outcome);
        }
        let protected = outcomes.iter().flatten().filter(|it| it.config().is_protected);
        let protected = Vec::from_iter(protected.cloned());
        if !protected.is_empty() {
            self.trimmer.record_limits(&protected);
        }
        outcomes
    }

    /// One try, between claiming the spellings of the names and releasing them.
    fn create_claimed(
        &self,
        specs: &[TopicSpec],
        deleting: &BTreeSet<String>,
        options: CreateOptions<'_>,
    ) -> Vec<Created> {
        let claims = match self.claim_spellings(specs) {
            Ok(claims) => claims,
            Err(error) => return vec![Err(error); specs.len()],
        };
        let outcomes = self.create_checked(specs, deleting, options, &claims);
        self.release_spellings(claims);
        outcomes
    }

    fn create_checked(
        &self,
        specs: &[TopicSpec],
        deleting: &BTreeSet<String>,
        options: CreateOptions<'_>,
        claims: &Claims,
    ) -> Vec<Created> {
        let reserved = ReservedNames::read(&*self.environment().meta);
        let mut claimed = Claimed::default();
        let mut partitions = 0;
        let mut bytes = 0;
        let checked: Vec<Result<&TopicSpec, CatalogError>> = specs
            .iter()
            .map(|spec| {
                self.check_known(spec)?;
                reserved.as_ref().map_err(MetaError::clone)?.check(&spec.name)?;
                if deleting.contains(&spec.name) {
                    return Err(CatalogError::Deleting { name: spec.name.clone() });
                }
                if spelling(spec).is_some() && self.find_colliding(&spec.name).is_some() {
                    let fault = "another topic's name differs from it only in '.' and '_'";
                    return Err(CatalogError::Name { name: spec.name.clone(), fault });
                }
                self.check_total(
                    &spec.name,
                    partitions + spec.partitions as usize,
                    bytes + spec.bytes(),
                )?;
                claimed.claim(spec)?;
                partitions += spec.partitions as usize;
                bytes += spec.bytes();
                Ok(spec)
            })
            .collect();
        let good: Vec<&TopicSpec> = checked.iter().flatten().copied().collect();
        let mut made = match self.bind(&good, options, claims) {
            Ok(made) => made.into_iter(),
            Err(error) => {
                return checked.into_iter().map(|spec| spec.and(Err(error.clone()))).collect();
            }
        };
        checked.into_iter().map(|spec| spec.and_then(|_| made.next().expect("bound"))).collect()
    }

    /// Makes the streams of `specs` and binds the names. Streams whose topic certainly has not got its
    /// name are abandoned.
    fn bind(
        &self,
        specs: &[&TopicSpec],
        options: CreateOptions<'_>,
        claims: &Claims,
    ) -> Result<Vec<Created>, CatalogError> {
        let is_level_one = !self.may_have_released_leaders();
        let ids = specs.iter().map(|_| TopicId::random(&self.shards.environment.entropy));
        let ids: Vec<TopicId> =
            ids.map(|id| if is_level_one { id.of_level_one() } else { id }).collect();
        let mut streams = Vec::new();
        for (spec, id) in specs.iter().zip(&ids) {
            let configs = Configs::parse(&spec.configs, &self.defaults())?;
            streams.extend((0..spec.partitions).map(|index| stream_spec(*id, index, &configs)));
        }
        let streams = self.shards.plan(&streams, options.placement)?;
        let limits_of =
            |(spec, id): (&&TopicSpec, &TopicId)| Some((*id, options.limits?.get(&spec.name)?));
        self.trimmer
            .hold_limits_of_new(&Vec::from_iter(specs.iter().zip(&ids).filter_map(limits_of)))?;
        let mut numbers = streams.iter().map(|stream| stream.id().0);
        let record = |(spec, id): (&&TopicSpec, TopicId)| TopicRecord {
            name: spec.name.clone(),
            id,
            format: spec.format,
            partitions: numbers.by_ref().take(spec.partitions as usize).collect(),
            segments: segments::first_of(spec),
            configs: spec.configs.clone(),
        };
        let records: Vec<TopicRecord> = specs.iter().zip(ids).map(record).collect();
        let puts = specs.iter().zip(&records).map(|(spec, record)| {
            let guard = spelling(spec).and_then(|it| claims.get(&it).cloned());
            (Write { guard, ..self.put(record, Condition::Absent) }, record.partitions.len())
        });
        let puts = puts.collect();
        let written = self.write_with_streams(streams, puts);
        let bound = records.into_iter().zip(written).map(|(record, written)| {
            let Some(version) = written? else {
                if options.limits.is_some_and(|it| it.contains_key(&record.name)) {
                    self.trimmer.drop_limits_of_new(record.id);
                }
                return Err(match self.reread(&record.name)? {
                    None if !claims.is_empty() => CatalogError::Contended { name: record.name },
                    _ => CatalogError::Exists { name: record.name },
                });
            };
            self.install(record, version)
        });
        let bound: Vec<Result<Arc<Topic>, CatalogError>> = bound.collect();
        self.publish(bound.iter().flatten().map(|topic| (topic.id, Some(topic.record()))));
        Ok(bound)
    }
}
