//! All links of a node: runs those that metadata has, and carries out what operators ask.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::de::IgnoredAny;
use serde_json::Value;
use thetis_report::Failure;
use thetis_report::links::{
    AllNodes, LinkChange, LinkComparison, LinkPlan, LinkSettings, LinkStatus, LinkTopic, Links,
};
use thetis_types::jobs::{Job, Jobs, Next};
use thetis_types::measure::Samples;
use thetis_types::{FaultCode, map_of, set_of};

use crate::calls::{self, Call, What, call};
use crate::fault::Fault;
use crate::gaps;
use crate::here::Here;
use crate::link::{Link, Run, TICK};
use crate::plan;
use crate::records::{Definition, Secrets};
use crate::registry::{self, SchemaCopier};
use crate::remarks::Outcome;
use crate::remote::{self, Remote};
use crate::rescue;
use crate::router;
use crate::state::{Purpose, Round, holds};
use crate::status;
use crate::switch::{self, Switching};
use crate::sync;

/// Links of a cluster.
const LINKS_MAX: usize = 32;
/// Bytes of a link's name.
const NAME_BYTES_MAX: usize = 64;
/// Partitions that one call compares, or begins to.
const COMPARED_MAX: usize = 2_000;
/// How long a plan waits for another to end.
const PLAN_WAIT_MAX: Duration = Duration::from_secs(20);
/// A step may wait for several of the source's timeouts in a row.
const STALL_MAX: Duration = Duration::from_secs(5 * 60);
/// Time between two looks for gaps that are not checked yet.
const GAPS_INTERVAL: Duration = Duration::from_millis(500);
/// How long a stop waits for threads. One that waits for a source is left behind, and appends nothing.
const STOP_WAIT_MAX: Duration = Duration::from_secs(2);

/// See the top of the file.
pub struct Service {
    here: Arc<Here>,
    /// By name; `None` once the node stops.
    runs: Mutex<Option<BTreeMap<String, Arc<Run>>>>,
    /// Held while runs are started and stopped, which may wait for metadata.
    following: Mutex<()>,
    /// Held during a plan, which may have a source's largest response in memory.
    planning: Mutex<()>,
    copied_bytes: Arc<AtomicU64>,
}

impl Service {
    /// Starts nothing.
    #[must_use]
    pub fn new(here: Here) -> Service {
        let (following, planning, copied_bytes) = Default::default();
        Service {
            here: Arc::new(here),
            runs: Mutex::new(Some(BTreeMap::new())),
            following,
            planning,
            copied_bytes,
        }
    }

    fn runs(&self) -> BTreeMap<String, Arc<Run>> {
        self.runs.lock().clone().unwrap_or_default()
    }

    /// Starts and stops links as far as this node has heard of changes. Blocks if there are any.
    ///
    /// # Errors
    /// Metadata failed, or there is no thread. Call again.
    pub fn follow_records(&self) -> Result<(), Fault> {
        self.here.records.follow()?;
        let _following = self.following.lock();
        let (definitions, before) = (self.here.records.definitions(), self.runs());
        for (name, run) in before.iter().filter(|it| !definitions.contains_key(it.0)) {
            run.stop();
            self.runs.lock().iter_mut().for_each(|runs| drop(runs.remove(name)));
        }
        for (name, (definition, version)) in definitions {
            let known = before.get(&name);
            if known.is_some_and(|run| run.version == version) {
                continue;
            }
            let secrets = self.here.records.secrets(&name, definition.secrets)?;
            let same = known.filter(|run| run.remote.definition.id == definition.id);
            let link = same.map_or_else(
                || Arc::new(Link::new(&name, self.here.clone())),
                |run| run.link.clone(),
            );
            let remote = Remote::new(&self.here, &name, definition, &secrets)?;
            let run = Arc::new(Run::new(link, remote, version, self.copied_bytes.clone()));
            known.iter().for_each(|run| run.stop());
            if let Some(runs) = &mut *self.runs.lock() {
                start_jobs(&run).inspect_err(|_| run.stop())?;
                runs.insert(name, run);
            }
        }
        Ok(())
    }

    /// Stops all links for good. Blocks for a moment.
    pub fn close(&self) {
        let runs = self.runs.lock().take().unwrap_or_default();
        runs.values().for_each(|run| run.stop());
        let runs = Vec::from_iter(runs.into_values());
        thetis_types::thread::each(&runs, runs.len().max(1), |run| run.jobs.stop());
    }

    /// The jobs of each link.
    #[must_use]
    pub fn jobs(&self) -> Vec<Jobs> {
        self.runs().values().map(|run| run.jobs.clone()).collect()
    }

    /// Adds the metrics of all links together, if there are any.
    pub fn measure(&self, samples: &mut Samples) {
        let runs = self.runs();
        if runs.is_empty() {
            return;
        }
        let partitions = runs.values().flat_map(|run| run.link.partitions());
        let reports = Vec::from_iter(
            partitions.filter(|it| !it.progress().is_held).map(|it| it.report(&self.here)),
        );
        let help =
            "Offsets that the sources of links have, and the copies that this node leads lack";
        samples.gauge(
            "link_lag_records",
            help,
            reports.iter().filter_map(|it| it.lag.lag_records).fold(0, u64::saturating_add),
        );
        let help =
            "Age of the oldest state of a source that a copy on this node is known to have whole";
        samples.gauge(
            "link_lag_seconds",
            help,
            reports.iter().filter_map(|it| it.lag.lag_ms).max().unwrap_or(0) / 1_000,
        );
        let help = "Copied partitions that have stopped, and need an operator";
        samples.gauge(
            "link_stopped_partitions",
            help,
            reports.iter().filter(|it| it.stopped.is_some()).count() as u64,
        );
        samples.gauge(
            "link_faults",
            "Lasting faults of links, as /health has them",
            self.warnings().len() as u64,
        );
        samples.counter(
            "link_fetched_bytes",
            "Bytes of records that links have fetched",
            self.copied_bytes.load(Ordering::Relaxed),
        );
    }

    fn catch_up(&self) -> Result<(), Failure> {
        self.here.records.catch_up().map_err(Failure::unavailable)?;
        self.follow_records().map_err(Failure::unavailable)
    }

    /// The link as metadata has it now.
    fn current(&self, name: &str) -> Result<Arc<Run>, Failure> {
        self.catch_up()?;
        self.runs().remove(name).ok_or_else(|| no_link(name))
    }

    /// Changes a link, and has all nodes follow. `change` returns new secrets, if it has any.
    fn update(
        &self,
        nodes: AllNodes<'_>,
        name: &str,
        change: impl FnOnce(&mut Definition) -> Result<Option<Secrets>, Failure>,
    ) -> Result<Arc<Run>, Failure> {
        let records = &self.here.records;
        let before = records.definition(name).ok_or_else(|| no_link(name))?;
        let mut definition = Definition::clone(&before.0);
        let secrets = change(&mut definition)?;
        if definition != *before.0
            && !records
                .put_definition(name, Some(&before), &definition, secrets.as_ref())
                .map_err(Failure::unknown)?
        {
            return Err(Failure::Conflict(format!(
                "the link {name} was changed meanwhile; try again"
            )));
        }
        registry::set_mode(&self.here, !before.0.registry_url.is_empty())
            .map_err(Failure::unknown)?;
        call::<IgnoredAny>(nodes, name, What::Refresh);
        self.current(name)
    }

    /// Makes an operator's changes to a link that is not stored yet.
    fn merged(
        &self,
        name: &str,
        definition: &mut Definition,
        secrets: &mut Secrets,
        settings: LinkSettings,
    ) -> Result<Remote, Failure> {
        definition.secrets = self.here.catalog.environment().entropy.next_u64();
        let remote = remote::merge(definition, secrets, settings, self.here.catalog.view().level)
            .and_then(|()| Remote::new(&self.here, name, Arc::new(definition.clone()), secrets));
        remote.map_err(|why| Failure::Invalid(why.to_string()))
    }

    fn set_paused(
        &self,
        nodes: AllNodes<'_>,
        name: &str,
        is_paused: bool,
    ) -> Result<Arc<Run>, Failure> {
        self.update(nodes, name, |definition| {
            definition.is_paused = is_paused;
            Ok(None)
        })
    }

    fn finish(&self, nodes: AllNodes<'_>, name: &str) -> Result<Arc<Run>, Failure> {
        self.update(nodes, name, |definition| {
            (definition.is_finished, definition.is_paused) = (true, false);
            Ok(None)
        })
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.runs().values().for_each(|run| run.stop());
    }
}

/// Copies or compares all but the records. Blocks.
fn sync(nodes: AllNodes<'_>, run: &Run, purpose: Purpose) -> Result<Outcome, Fault> {
    let round = Round::of(run, purpose);
    let outcome = sync::copy_now(&round, &mut run.remote.source(), sync::OF_CLUSTER);
    let subscriptions = calls::copy_subscriptions(nodes, &round);
    let mut outcome = outcome?;
    outcome.add(subscriptions?);
    Ok(outcome)
}

/// How all but the records differ. A link that copies does that first, because a source in use is always a moment ahead. Blocks.
fn compare_state(nodes: AllNodes<'_>, run: &Run) -> Vec<LinkComparison> {
    let link = &run.remote.definition;
    if link.is_finished {
        return Vec::new();
    }
    run.remote.schemas.iter().for_each(SchemaCopier::forget_versions);
    let outcome =
        sync(nodes, run, if link.is_paused { Purpose::Comparison } else { Purpose::Command });
    let differences = outcome.map_or_else(|why| vec![why.to_string()], |it| it.differences);
    let found = |it| LinkComparison {
        partition: -1,
        difference: Some(it),
        is_done: true,
        ..Default::default()
    };
    set_of(differences).into_iter().map(found).collect()
}

/// Says which records the deletion of a link would leave at its source. Blocks.
fn left_behind(run: &Run, nodes: AllNodes<'_>) -> Option<String> {
    let found = rescue::find(run, &mut run.remote.source(), true);
    if let Some(warning) = rescue::warning(run) {
        return Some(warning);
    }
    // Only the source knows what it took after the last fetch.
    let switches = run.here().records.switches(&run.link.name);
    if let Err(why) = found
        && switches.0.values().any(|it| it.0.is_failover)
    {
        return Some(format!(
            "the source may have records that the failover has left there, and cannot be asked ({why}); bring it back"
        ));
    }
    let topics = status::gather(run, nodes).topics;
    let lacks = |it: &&LinkTopic| it.switched_ms.is_none() && it.lag.lag_records != Some(0);
    let topic = &topics.iter().find(lacks)?.topic;
    Some(format!(
        "{topic} lacks records of the source; wait until `thetis link rescue` has copied them"
    ))
}

fn start_jobs(run: &Arc<Run>) -> std::io::Result<()> {
    let job =
        |name| Job { stall_max: STALL_MAX, stop_wait: STOP_WAIT_MAX, ..Job::every(name, TICK) };
    run.jobs.start(job("link-records"), router::step(run.clone()))?.wake();
    run.jobs.start(job("link-state"), sync::step(run.clone(), sync::QUICK))?.wake();
    run.jobs.start(job("link-schemas"), sync::step(run.clone(), &[sync::SCHEMAS]))?.wake();
    let mut check = gaps::step(run.clone());
    run.jobs.start(job("link-keys"), move || {
        check();
        Next::After(GAPS_INTERVAL)
    })?;
    Ok(())
}

fn no_link(name: &str) -> Failure {
    Failure::NotFound(format!("there is no link {name:?}; `thetis link list` shows all"))
}

impl Links for Service {
    fn answer(&self, call: Value) -> Result<Value, Failure> {
        let Call { link, what } = serde_json::from_value(call).map_err(Failure::unavailable)?;
        let run = self.current(&link)?;
        run.link.find_partitions().map_err(Failure::unavailable)?;
        calls::answer(&run, what).map_err(Failure::unavailable)
    }

    fn warnings(&self) -> Vec<thetis_types::Fault> {
        let of_link = |(name, run): (String, Arc<Run>)| {
            let fault = move |what| thetis_types::Fault::new(FaultCode::LinkDegraded, &name, what);
            status::warnings(&run).into_iter().map(fault)
        };
        self.runs().into_iter().flat_map(of_link).collect()
    }

    fn status(&self, nodes: AllNodes<'_>, name: Option<&str>) -> Result<Vec<LinkStatus>, Failure> {
        if let Some(name) = name {
            return Ok(vec![status::gather(&*self.current(name)?, nodes)]);
        }
        self.catch_up()?;
        let summary =
            |run: &Arc<Run>| LinkStatus { topics: Vec::new(), ..status::gather(run, nodes) };
        Ok(self.runs().values().map(summary).collect())
    }

    fn create(
        &self,
        nodes: AllNodes<'_>,
        name: &str,
        settings: LinkSettings,
        is_dry_run: bool,
    ) -> Result<LinkPlan, Failure> {
        if !thetis_catalog::is_kafka_name(name) || name.len() > NAME_BYTES_MAX {
            let why = format!(
                "{name:?} is no name of a link; use up to {NAME_BYTES_MAX} letters, digits, '.', '_' and '-'"
            );
            return Err(Failure::Invalid(why));
        }
        let _planning = self.planning.try_lock_for(PLAN_WAIT_MAX).ok_or_else(|| {
            Failure::unavailable("nothing was done: another link is being planned; try again")
        })?;
        self.catch_up()?;
        let exists =
            || format!("the link {name} exists; choose another name, or use `thetis link alter`");
        let id = self.here.catalog.environment().entropy.next_u64();
        let mut definition = Definition {
            id,
            topics: vec!["*".to_owned()],
            copies_acls: true,
            ..Definition::default()
        };
        let mut secrets = Secrets::default();
        let mut plan = plan::make(&self.merged(name, &mut definition, &mut secrets, settings)?);
        let links = self.here.records.definitions();
        plan.problems.extend(links.contains_key(name).then(exists));
        plan.problems.extend(
            (links.len() >= LINKS_MAX)
                .then(|| format!("there are {LINKS_MAX} links; delete one first")),
        );
        if is_dry_run {
            return Ok(plan);
        }
        if !plan.problems.is_empty() {
            return Err(Failure::Conflict(format!(
                "the link was not created: {}",
                plan.problems.join(". Also: ")
            )));
        }
        if !self
            .here
            .records
            .put_definition(name, None, &definition, Some(&secrets))
            .map_err(Failure::unknown)?
        {
            return Err(Failure::Conflict(exists()));
        }
        tracing::info!(link = name, source = definition.source.join(","), "a link is created");
        registry::set_mode(&self.here, false).map_err(Failure::unknown)?;
        let run = self.current(name)?;
        // So that the topics exist when this returns. What fails is tried again, and is in the link's status.
        let _ = sync::copy_now(
            &Round::of(&run, Purpose::Background),
            &mut run.remote.source(),
            sync::OF_CLUSTER,
        );
        call::<IgnoredAny>(nodes, name, What::Refresh);
        Ok(plan)
    }

    fn change(
        &self,
        nodes: AllNodes<'_>,
        name: &str,
        change: LinkChange,
    ) -> Result<LinkStatus, Failure> {
        let (run, mut notes) = (self.current(name)?, Vec::new());
        match change {
            LinkChange::Alter(settings) => {
                self.update(nodes, name, |definition| {
                    let secrets = self.here.records.secrets(name, definition.secrets);
                    let mut secrets = secrets.map_err(Failure::unavailable)?;
                    self.merged(name, definition, &mut secrets, *settings).map(|_| Some(secrets))
                })?;
            }
            LinkChange::Pause => drop(self.set_paused(nodes, name, true)?),
            LinkChange::Resume { skips_trimmed } => {
                switch::take_back(&run, nodes, &self.here.copies(name))?;
                self.set_paused(nodes, name, false)?;
                call::<IgnoredAny>(nodes, name, What::Resume { skips_trimmed });
            }
            LinkChange::Sync if run.remote.definition.is_finished => {
                return Err(Failure::Conflict(format!(
                    "the link {name} has finished, and copies nothing more"
                )));
            }
            LinkChange::Sync => {
                notes = sync(nodes, &run, Purpose::Command).map_err(Failure::unknown)?.sentences();
            }
            LinkChange::Promote { topics, wait, is_dry_run } => {
                notes =
                    Switching { run: &run, nodes, patterns: &topics }.promote(wait, is_dry_run)?;
                if topics.is_empty() && !is_dry_run {
                    self.finish(nodes, name)?;
                }
            }
            LinkChange::Failover { topics, is_dry_run: true } => {
                notes = Switching { run: &run, nodes, patterns: &topics }.losses()?;
            }
            LinkChange::Failover { topics, is_dry_run: false } => {
                let switching = Switching { run: &run, nodes, patterns: &topics };
                notes = switching.losses()?;
                switching.stop_copying()?;
                // First: the source may come back at any moment, and must not add topics then.
                let run = if topics.is_empty() { self.finish(nodes, name)? } else { run };
                Switching { run: &run, nodes, patterns: &topics }.fail_over()?;
            }
            LinkChange::Rescue => notes = rescue::begin(&run)?,
        }
        let mut status = status::gather(&*self.current(name)?, nodes);
        status.notes = Vec::from_iter(set_of(status.notes.into_iter().chain(notes)));
        Ok(status)
    }

    fn verify(
        &self,
        nodes: AllNodes<'_>,
        name: &str,
        mut all: Vec<LinkComparison>,
    ) -> Result<Vec<LinkComparison>, Failure> {
        let run = self.current(name)?;
        if all.is_empty() {
            all = compare_state(nodes, &run);
            let switches = self.here.records.switches(name);
            let mut topics = self.here.catalog.list();
            topics.retain(|it| {
                let is_copy = it.origin().is_some_and(|it| it.link == name);
                (is_copy || switches.of(it).is_some()) && switches.rescued_in(&it.name).is_none()
            });
            for topic in topics {
                let begun = |partition| LinkComparison {
                    topic: topic.name.clone(),
                    partition,
                    ..Default::default()
                };
                all.extend((0..topic.partition_count().cast_signed()).map(begun));
            }
        }
        let partitions =
            Vec::from_iter(all.iter().filter(|it| !it.is_done).take(COMPARED_MAX).cloned());
        let is_any_asked = !partitions.is_empty();
        let replies = call::<Vec<LinkComparison>>(nodes, name, What::Verify { partitions });
        let compared =
            replies.all.into_iter().flatten().map(|it| ((it.topic.clone(), it.partition), it));
        let mut compared = map_of(compared);
        if is_any_asked && compared.is_empty() {
            let why =
                replies.missing.first().map_or("no node leads these partitions", String::as_str);
            return Err(Failure::Unavailable(format!("nothing was compared: {why}")));
        }
        Ok(all
            .into_iter()
            .map(|it| compared.remove(&(it.topic.clone(), it.partition)).unwrap_or(it))
            .collect())
    }

    fn delete(
        &self,
        nodes: AllNodes<'_>,
        name: &str,
        is_dry_run: bool,
        is_forced: bool,
    ) -> Result<(), Failure> {
        let run = self.current(name)?;
        let check = || match (Switching { run: &run, nodes, patterns: &[] }).topics()?.first() {
            None => Ok(()),
            Some(topic) => Err(Failure::Conflict(format!(
                "the link {name} still copies {}; keep its topics with `thetis link promote` or `failover`, or pause it and delete them",
                topic.name
            ))),
        };
        check()?;
        if let Some(why) = (!is_forced).then(|| left_behind(&run, nodes)).flatten() {
            return Err(Failure::Conflict(format!("{why}, or give them up with --force")));
        }
        if is_dry_run {
            return Ok(());
        }
        // It may have been about to create a topic.
        self.finish(nodes, name)?;
        check()?;
        let run = self.current(name)?;
        Switching { run: &run, nodes, patterns: &[] }.release_rescued()?;
        holds::release(&Round::of(&run, Purpose::Command));
        self.here.records.delete(name).map_err(Failure::unknown)?;
        tracing::info!(link = name, "a link is deleted");
        call::<IgnoredAny>(nodes, name, What::Refresh);
        Ok(())
    }
}
