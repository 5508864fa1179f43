//! Opens copies for writing: a promotion, which loses nothing, and a failover, which records what it may have lost.
//! The steps and their crash table are in docs/formats/links.md.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::de::IgnoredAny;
use thetis_catalog::{Level, Topic};
use thetis_kafka::wire::LATEST_TIMESTAMP;
use thetis_report::Failure;
use thetis_report::links::{AbortedAtFailover, AllNodes, LinkPartition};
use thetis_types::retry::retry_while;
use thetis_types::{map_of, set_of};

use crate::calls::{self, Halted, What, call};
use crate::choice;
use crate::fault::Fault;
use crate::here::Offsets;
use crate::link::{Run, TICK};
use crate::partition::{CopiedPartition, millis};
use crate::records::{Cut, Switch, Switches};
use crate::registry::SchemaCopier;
use crate::remarks::{Outcome, Remarks};
use crate::source::Source;
use crate::state::{Purpose, Round, groups, holds};
use crate::status;
use crate::sync::{self, ACLS, GROUPS, Part, SCHEMAS, TOPICS};

/// How long the source's ends must stand still before a promotion.
const QUIET_TIME: Duration = Duration::from_secs(2);
/// How long a step is repeated while leaders change.
const STEP_TIME_MAX: Duration = Duration::from_secs(20);
/// Aborted transactions of one topic that a failover records.
const ABORTED_MAX: usize = 5_000;
/// Producer ids that a switch leaves to the source, which has given out some that no copied record has.
const RESERVED_PRODUCER_IDS: i64 = 1 << 32;

/// The switch of some topics of a link. All its functions block.
pub(crate) struct Switching<'a> {
    pub(crate) run: &'a Run,
    pub(crate) nodes: AllNodes<'a>,
    /// Without any, all topics are switched.
    pub(crate) patterns: &'a [String],
}

impl Switching<'_> {
    fn link(&self) -> &str {
        &self.run.link.name
    }

    /// The copies that it is about, as all nodes have them now.
    pub(crate) fn topics(&self) -> Result<Vec<Arc<Topic>>, Failure> {
        let here = self.run.here();
        here.catalog.refresh().map_err(Failure::unavailable)?;
        let (mut topics, switches) = (here.copies(self.link()), here.records.switches(self.link()));
        topics.retain(|it| switches.rescued_in(&it.name).is_none());
        let names = || topics.iter().map(|it| &it.name).chain(switches.0.keys());
        let fits_none = |pattern: &&String| {
            !names().any(|it| choice::any_fits(std::slice::from_ref(*pattern), it))
        };
        if let Some(pattern) = self.patterns.iter().find(fits_none) {
            let link = self.link();
            return Err(Failure::NotFound(format!(
                "the link {link} has no topic {pattern:?}; see `thetis link status {link}`"
            )));
        }
        topics.retain(|it| self.patterns.is_empty() || choice::any_fits(self.patterns, &it.name));
        Ok(topics)
    }

    /// Those of [`Switching::topics`] whose switch is not decided.
    fn undecided(&self) -> Result<Vec<Arc<Topic>>, Failure> {
        let (mut topics, switches) =
            (self.topics()?, self.run.here().records.switches(self.link()));
        topics.retain(|it| switches.of(it).is_none_or(|it| it.cuts.is_none()));
        Ok(topics)
    }

    /// Returns notes for the operator.
    pub(crate) fn promote(&self, wait: Duration, is_dry_run: bool) -> Result<Vec<String>, Failure> {
        let refused = |why: Fault| Failure::Conflict(format!("nothing was promoted: {why}"));
        let (here, mut source) = (self.run.here(), self.run.remote.source());
        let deadline = here.now() + wait;
        if self.run.remote.definition.is_paused {
            return Err(refused(
                format!("the link is paused; run `thetis link resume {}`", self.link()).into(),
            ));
        }
        // An earlier one may have ended half way.
        if !is_dry_run {
            take_back(self.run, self.nodes, &self.undecided()?)?;
        }
        self.copy(&mut source, Purpose::Command, &self.undecided()?, &[ACLS, TOPICS])
            .map_err(refused)?;
        let topics = self.undecided()?;
        self.await_quiet(&mut source, &topics, deadline).map_err(refused)?;
        if is_dry_run {
            return self.copy_all(&mut source, Purpose::Command, &topics).map_err(refused);
        }
        let begun = self.begin(&topics, false)?;
        let checked = self
            .halt(&topics, false)
            .and_then(|halted| Ok((self.copy_last(&mut source, &topics, &halted)?, halted)));
        let (notes, halted) = checked.map_err(|why| {
            // If this fails, `resume` or the next promotion takes it back.
            let undone = Vec::from_iter(topics.iter().map(|it| (&it.name[..], None)));
            let _ = here.records.put_switches(self.link(), &begun, &undone);
            call::<IgnoredAny>(self.nodes, self.link(), What::Refresh);
            refused(why)
        })?;
        self.decide(&begun, &halted)?;
        self.open()?;
        let promoted = names_of(&topics);
        holds::release(&Round { only: Some(&promoted), ..Round::of(self.run, Purpose::Switch) });
        Ok(notes)
    }

    /// What a failover would leave different from the source now, besides the lag.
    pub(crate) fn losses(&self) -> Result<Vec<String>, Failure> {
        let (names, status) = (names_of(&self.undecided()?), status::gather(self.run, self.nodes));
        let topics = status.topics.iter().filter(|it| names.contains(&it.topic));
        let mut remarks = Remarks::default();
        for topic in topics.clone() {
            if topic.partitions.iter().any(|it| it.is_unchecked) {
                remarks.add(&topic.topic, "the source has compacted records before they were copied, so deleted keys may live on here");
            }
            if topic.partitions.iter().any(|it| it.lag.lag_records != Some(0)) {
                let why = "new records get offsets that the source may have used; set back readers that store offsets or message ids themselves";
                remarks.add(&topic.topic, why);
            }
            if let Some(fault) = topic.partitions.iter().find_map(|it| it.fault.as_deref()) {
                remarks.add(&topic.topic, CopiedPartition::without_remedy(fault));
            }
        }
        let age = status::state_lag_ms(self.run, self.nodes)
            .map_or("before the last restart".to_owned(), |ms| format!("{} s ago", ms / 1_000));
        let mut notes = remarks.sentences("topic");
        notes.extend(
            (!names.is_empty())
                .then(|| format!("positions, ACLs and settings are as the source had them {age}")),
        );
        notes.extend(status::ahead_of_output(self.run, topics));
        notes.extend(status.faults.into_iter().filter(|it| calls::is_fault_of(SCHEMAS.0, it)));
        Ok(notes)
    }

    /// Begins a failover, so that nothing more is copied when the link finishes and so ends its pause.
    pub(crate) fn stop_copying(&self) -> Result<(), Failure> {
        self.begin(&self.undecided()?, true)?;
        self.run.here().records.catch_up().map_err(Failure::unknown)
    }

    pub(crate) fn fail_over(&self) -> Result<(), Failure> {
        self.cut_off(&self.undecided()?)
    }

    /// Makes ordinary topics of those with rescued records, as a failover does.
    pub(crate) fn release_rescued(&self) -> Result<(), Failure> {
        let switches = self.run.here().records.switches(self.link());
        let mut topics = self.run.here().copies(self.link());
        topics.retain(|it| switches.of(it).is_none_or(|it| it.cuts.is_none()));
        self.cut_off(&topics)
    }

    fn cut_off(&self, topics: &[Arc<Topic>]) -> Result<(), Failure> {
        let begun = self.begin(topics, true)?;
        self.decide(&begun, &self.halt(topics, false).map_err(unfinished)?)?;
        self.open()
    }

    /// What fails for other topics than these counts only if the link would finish without them.
    fn copy(
        &self,
        source: &mut Source,
        purpose: Purpose,
        topics: &[Arc<Topic>],
        parts: &[Part],
    ) -> Result<Outcome, Fault> {
        let names = names_of(topics);
        let round = Round {
            only: (!self.patterns.is_empty()).then_some(&names),
            ..Round::of(self.run, purpose)
        };
        let mut parts = parts.to_vec();
        parts.retain(|it| {
            !self.run.remote.definition.is_finished || (it.0 == GROUPS.0 && !topics.is_empty())
        });
        let mut outcome = sync::copy_now(&round, source, &parts)?;
        if parts.iter().any(|it| it.0 == GROUPS.0) {
            outcome.add(calls::copy_subscriptions(self.nodes, &round)?);
        }
        Ok(outcome)
    }

    /// Copies all but the records, what takes longest first. Returns notes.
    fn copy_all(
        &self,
        source: &mut Source,
        purpose: Purpose,
        topics: &[Arc<Topic>],
    ) -> Result<Vec<String>, Fault> {
        self.run.remote.schemas.iter().for_each(SchemaCopier::forget_versions);
        let mut outcome = self.copy(source, purpose, topics, &[SCHEMAS, ACLS, TOPICS])?;
        outcome.add(self.repeat(|| self.copy(source, purpose, topics, &[GROUPS]))?);
        let gaps = self.run.here().records.gaps(self.link());
        if let Some(topic) =
            topics.iter().find(|it| it.partitions.iter().any(|it| gaps.contains(&it.id())))
        {
            let has_old_nodes = self.run.here().catalog.view().level < Level::SHARED_ACKS;
            let hint = if has_old_nodes {
                ". A node of 0.4.0 never does that, so upgrade all nodes first"
            } else {
                ""
            };
            return Err(format!("{}{hint}", unchecked(&topic.name)).into());
        }
        Ok(outcome.sentences())
    }

    /// Waits until the source has stood still for a while, and all its records are here.
    fn await_quiet(
        &self,
        source: &mut Source,
        topics: &[Arc<Topic>],
        deadline: Duration,
    ) -> Result<(), Fault> {
        let here = self.run.here();
        let mut quiet: Option<(Offsets, Duration)> = None;
        while !topics.is_empty() {
            let asked_at = here.now();
            let checked = source_ends(source, topics).and_then(|ends| {
                let moved = quiet.as_ref().and_then(|(before, _)| {
                    ends.iter().find(|(at, end)| before.get(*at) != Some(end))
                });
                let moved =
                    moved.map(|((topic, index), _)| still_written(&format!("{topic}/{index}")));
                let (ends, since) = match quiet.take().filter(|_| moved.is_none()) {
                    Some(same) => quiet.insert(same),
                    None => quiet.insert((ends, here.now())),
                };
                moved.map_or(Ok(()), Err)?;
                let is_quiet = asked_at >= *since + QUIET_TIME;
                is_quiet
                    .then(|| self.check_copied(ends, here.now().saturating_sub(*since)))
                    .transpose()
            });
            match checked {
                Ok(Some(())) => break,
                Err(why) if here.now() >= deadline || why.is::<Stopped>() => return Err(why),
                _ => std::thread::sleep(2 * TICK),
            }
        }
        Ok(())
    }

    /// Whether each copy ends where its source does, and was compared with it within the time `recent`.
    fn check_copied(&self, ends: &Offsets, recent: Duration) -> Result<(), Fault> {
        for topic in status::gather(self.run, self.nodes).topics {
            for LinkPartition { partition, end, lag, stopped, fault, is_unchecked, .. } in
                topic.partitions
            {
                let Some(theirs) = ends.get(&(topic.topic.clone(), partition)) else { continue };
                let name = format!("{}/{partition}", topic.topic);
                match (fault, end) {
                    // Waiting does not help a copy that keeps up and differs all the same.
                    (Some(fault), _) if stopped.is_some() || self.has_harmful_gap(&topic.topic) => {
                        return Err(Stopped(format!("{name}: {fault}")).into());
                    }
                    (Some(fault), _) => return Err(format!("{name}: {fault}").into()),
                    (None, Some(end)) if end < *theirs => {
                        return Err(format!(
                            "{name} is {} records behind; wait, or raise --wait",
                            theirs - end
                        )
                        .into());
                    }
                    _ if is_unchecked => return Err(unchecked(&name)),
                    (None, Some(end))
                        if end == *theirs && lag.lag_ms.is_some_and(|it| it <= millis(recent)) => {}
                    _ => {
                        return Err(
                            format!("{name} is not known to have all records; try again").into()
                        );
                    }
                }
            }
        }
        Ok(())
    }

    fn has_harmful_gap(&self, topic: &str) -> bool {
        let here = self.run.here();
        let is_harmful =
            |id| here.records.gap(self.link(), id).is_some_and(|it| it.0.difference.is_some());
        here.catalog.get(topic).is_some_and(|it| it.partitions.iter().any(|it| is_harmful(it.id())))
    }

    /// Copies all but the records a last time, and checks that the source has not moved on. Returns notes.
    fn copy_last(
        &self,
        source: &mut Source,
        topics: &[Arc<Topic>],
        halted: &[Halted],
    ) -> Result<Vec<String>, Fault> {
        let notes = self.copy_all(source, Purpose::Switch, topics)?;
        let now = self.undecided().map_err(|_| "the topics cannot be read; try again")?;
        if let Some(new) = names_of(&now).difference(&names_of(topics)).next() {
            return Err(format!("the source has just got the topic {new}; try again").into());
        }
        if topics.is_empty() {
            return Ok(notes);
        }
        let ends = source_ends(source, topics)?;
        for Halted { topic, state, open, .. } in halted {
            let name = format!("{topic}/{}", state.partition);
            if state.end != ends.get(&(topic.clone(), state.partition)).copied() {
                return Err(still_written(&name));
            }
            if let Some((_, first)) = open.first() {
                return Err(format!("the copy of {name} has a transaction from offset {first} whose end the source has lost; use `thetis link failover LINK --topics {topic}`").into());
            }
        }
        Ok(notes)
    }

    fn repeat<T>(&self, step: impl FnMut() -> Result<T, Fault>) -> Result<T, Fault> {
        let deadline = self.run.here().now() + STEP_TIME_MAX;
        retry_while(2 * TICK, step, |_| self.run.here().now() < deadline)
    }

    /// Writes that the topics are not to be copied any more. That takes over a switch that another node has begun.
    fn begin(&self, topics: &[Arc<Topic>], is_failover: bool) -> Result<Switches, Failure> {
        let here = self.run.here();
        let before = here.records.switches(self.link());
        let begun = topics.iter().filter_map(|topic| {
            let switch = Switch {
                topic_id: topic.id,
                source_id: topic.origin()?.source_id.to_owned(),
                is_failover,
                at_ms: here.now_ms(),
                cuts: None,
                aborted: Vec::new(),
                rescue: None,
            };
            Some((&topic.name[..], Some(switch)))
        });
        if topics.iter().any(|topic| before.of(topic).is_some_and(|it| it.cuts.is_some())) {
            return Err(contended());
        }
        self.write(&before, &Vec::from_iter(begun))
    }

    fn write(
        &self,
        before: &Switches,
        changes: &[(&str, Option<Switch>)],
    ) -> Result<Switches, Failure> {
        let written = self.run.here().records.put_switches(self.link(), before, changes);
        written.map_err(|it| unfinished(it.into()))?.ok_or_else(contended)
    }

    /// Has the leader of each partition stop, and perhaps abort the open transactions.
    fn halt(&self, topics: &[Arc<Topic>], aborts: bool) -> Result<Vec<Halted>, Fault> {
        self.repeat(|| {
            let names = names_of(topics);
            let what =
                if aborts { What::Abort { topics: names } } else { What::Halt { topics: names } };
            let replies = call::<Vec<Halted>>(self.nodes, self.link(), what);
            let halted = replies
                .all
                .into_iter()
                .flatten()
                .map(|it| ((it.topic.clone(), it.state.partition), it));
            let halted = map_of(halted);
            for topic in topics {
                // It may have grown since.
                let count = self
                    .run
                    .here()
                    .catalog
                    .get_by_id(topic.id)
                    .map_or(0, |it| it.partition_count());
                if let Some(index) = (0..count.cast_signed())
                    .find(|it| !halted.contains_key(&(topic.name.clone(), *it)))
                {
                    let why = replies.missing.first().map_or("it has no leader", String::as_str);
                    return Err(format!("{}/{index} has not stopped: {why}", topic.name).into());
                }
            }
            Ok(halted.into_values().collect())
        })
    }

    /// Records where each partition has stopped. From then on the switch cannot be taken back.
    fn decide(&self, begun: &Switches, halted: &[Halted]) -> Result<(), Failure> {
        let decided = halted.chunk_by(|a, b| a.topic == b.topic).filter_map(|its| {
            let mut switch = Switch::clone(&begun.0.get(&its[0].topic)?.0);
            let cut = |it: &Halted| {
                let end = it.state.end.unwrap_or(0);
                let (source_end, lag_ms) = match switch.is_failover {
                    true => (it.state.source_end, it.state.lag.lag_ms),
                    false => (Some(end), Some(0)),
                };
                Cut { end, start: it.start, source_end, lag_ms, last: it.last }
            };
            let aborted = its.iter().flat_map(|it| {
                let partition = it.state.partition;
                it.open.iter().map(move |&(producer_id, first_offset)| AbortedAtFailover {
                    partition,
                    producer_id,
                    first_offset,
                })
            });
            (switch.cuts, switch.aborted) =
                (Some(its.iter().map(cut).collect()), aborted.take(ABORTED_MAX).collect());
            Some((&its[0].topic[..], Some(switch)))
        });
        self.write(begun, &Vec::from_iter(decided)).map(drop)
    }

    /// Opens the topics whose switch is decided, also by an earlier call.
    fn open(&self) -> Result<(), Failure> {
        let here = self.run.here();
        let opened = self.repeat(|| {
            here.records.catch_up()?;
            let switches = here.records.switches(self.link());
            let mut topics = here.copies(self.link());
            topics.retain(|it| switches.of(it).is_some_and(|it| it.cuts.is_some()));
            let halted = self.halt(&topics, true)?;
            if let Some(id) = halted.iter().map(|it| it.producer_id_max.unwrap_or(0)).max() {
                let id = id.saturating_add(RESERVED_PRODUCER_IDS);
                // A node that is away has no ids left when it comes back.
                here.broker.pass_producer_id(id)?;
                call::<IgnoredAny>(self.nodes, self.link(), What::PassProducer { id });
            }
            groups::set_back(&Round::of(self.run, Purpose::Switch), &topics)?;
            here.catalog.open_copies(&topics)?;
            for (topic, switch) in topics.iter().filter_map(|it| Some((&it.name, switches.of(it)?)))
            {
                let (link, aborted) = (self.link(), switch.aborted.len());
                match switch.is_failover {
                    true => tracing::warn!(
                        link,
                        topic,
                        aborted,
                        "a topic has failed over, and may lack records of its source"
                    ),
                    false => tracing::info!(link, topic, "a topic is promoted"),
                }
            }
            Ok(())
        });
        opened.map_err(unfinished)
    }
}

/// A partition needs an operator, so waiting is in vain.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Stopped(String);

/// The ends of the source's partitions, if it has exactly those of the copies, and no open transaction in them.
fn source_ends(source: &mut Source, topics: &[Arc<Topic>]) -> Result<Offsets, Fault> {
    let listing = source.list(Some(topics.iter().map(|it| &it.name[..]).collect()))?;
    // In this order, only an open transaction makes the stable end the lower one.
    let ends = source.offsets(&listing, LATEST_TIMESTAMP, false)?;
    let stable = source.offsets(&listing, LATEST_TIMESTAMP, true)?;
    for topic in topics {
        let name = &topic.name;
        let gone = || {
            Stopped(format!(
                "the source has lost {name}, has another topic of that name, or hides it from the link's user; grant that user the right, delete it here, or keep it with `thetis link failover LINK --topics {name}`"
            ))
        };
        if listing.source_of(topic).ok_or_else(gone)?.partitions.len() != topic.partitions.len() {
            return Err(
                Stopped(format!("{name} has other partitions at the source; try again")).into()
            );
        }
        for index in 0..topic.partition_count().cast_signed() {
            let at = (name.clone(), index);
            match (stable.get(&at), ends.get(&at)) {
                (Some(stable), Some(end)) if stable == end => {}
                (Some(stable), Some(end)) if stable < end => {
                    return Err(format!("a transaction is open in {name}/{index} at the source, from offset {stable}; let its producer end it, or wait for its timeout").into());
                }
                (Some(_), Some(_)) => return Err(still_written(&format!("{name}/{index}"))),
                _ => return Err(format!("the source reports no end of {name}/{index}").into()),
            }
        }
    }
    Ok(ends)
}

fn unchecked(name: &str) -> Fault {
    format!("the keys of {name} are being compared, because the source has compacted it; wait, or raise --wait").into()
}

fn still_written(partition: &str) -> Fault {
    format!("producers still write to {partition} at the source; stop them first").into()
}

fn names_of(topics: &[Arc<Topic>]) -> BTreeSet<String> {
    set_of(topics.iter().map(|it| it.name.clone()))
}

fn contended() -> Failure {
    Failure::Unknown(
        "another switch of these topics is under way; see `thetis link status`".to_owned(),
    )
}

fn unfinished(why: Fault) -> Failure {
    Failure::Unknown(format!("the switch has begun and is not finished: {why}; repeat the command"))
}

/// Lets those of `topics` be copied again whose switch has begun and is not decided. Blocks.
pub(crate) fn take_back(
    run: &Run,
    nodes: AllNodes<'_>,
    topics: &[Arc<Topic>],
) -> Result<(), Failure> {
    let (records, link) = (&run.here().records, &run.link.name);
    let switches = records.switches(link);
    let begun = topics.iter().filter(|it| switches.of(it).is_some_and(|it| it.cuts.is_none()));
    let begun = Vec::from_iter(begun.map(|it| (&it.name[..], None)));
    if !begun.is_empty() {
        records
            .put_switches(link, &switches, &begun)
            .map_err(Failure::unknown)?
            .ok_or_else(contended)?;
        records.catch_up().map_err(Failure::unknown)?;
        call::<IgnoredAny>(nodes, link, What::Refresh);
    }
    Ok(())
}
