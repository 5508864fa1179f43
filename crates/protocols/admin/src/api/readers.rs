//! Readers of every kind, producers and transactions. The protocol servers report facts (`thetis_report`); `survey` collects
//! them from all nodes, `bounds` adds where the partitions end, and `stuck` draws the conclusions. A page by name asks for `names` first,
//! and surveys only its own readers.

mod bounds;
pub mod changes;
mod losing;
mod names;
mod stuck;
mod survey;
mod types;
mod unread;
pub mod writers;

use std::cmp::Reverse;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_access::rights::Right;
use thetis_access::{Operation, Resource};
use thetis_report::{Failure, Query, Source};
pub use thetis_report::{Producer, ReaderKind, Transaction, WriterProtocol};
use thetis_types::ColdSort;

use self::losing::Losses;
use self::stuck::Diagnosis;
use self::survey::{Found, Survey};
pub use self::types::{
    Losing, PositionChanged, ReaderChanged, ReaderDetail, ReaderName, ReaderPartition,
    ReaderSummary, ResetReader, ResetTarget, Stuck, TransactionAborted, TransactionSummary,
};
pub use self::unread::find_unread;
use super::{Code, Error, Listed, Outcome, Page, Paging, Request, Routes, Unanswered};

operations! {
    include [changes, writers];
    /// List groups, subscriptions and cursors, with their lag
    pub LIST_READERS: "GET /api/v1/readers", [Describe on Group, Describe on Topic].lists()
        .note("a subscription needs only the right on its topic; a text cursor needs Read on it"),
        list(ListReaders) -> Page<ReaderSummary>, calls [names::NAMES, survey::REPORT, bounds::BOUNDS];
    /// Show a reader's members and positions, and why it is stuck
    pub DESCRIBE_READER: "GET /api/v1/readers/{kind}/{name}", [Describe on Group, Describe on Topic]
        .note("a subscription needs only the right on its topic; a text cursor needs Read on it"),
        describe(DescribeReader) -> ReaderDetail;
}

/// The protocol servers of a node.
pub struct Sources {
    /// Groups, producers and transactions.
    pub kafka: Arc<dyn Source>,
    /// Subscriptions, producers and transactions.
    pub pulsar: Arc<dyn Source>,
    /// Cursors and queues.
    pub text: Arc<dyn Source>,
}

impl Sources {
    fn all(&self) -> [&dyn Source; 3] {
        [&*self.kafka, &*self.pulsar, &*self.text]
    }

    fn of(&self, kind: ReaderKind) -> &dyn Source {
        match kind {
            ReaderKind::Group | ReaderKind::ShareGroup => &*self.kafka,
            ReaderKind::Subscription => &*self.pulsar,
            ReaderKind::Cursor | ReaderKind::Queue => &*self.text,
        }
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Error {
        match failure {
            Failure::NotFound(why) => Error::not_found(why),
            Failure::Invalid(why) => Error::invalid(why),
            Failure::Conflict(why) => Error::conflict(why),
            Failure::Denied(why) => Error::new(Code::Forbidden, why),
            Failure::Unavailable(why) => Error::unavailable(why),
            Failure::Unknown(why) => Error::unavailable(why).with_outcome(Outcome::Unknown),
        }
    }
}

/// Which readers to list.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct ListReaders {
    /// Only the readers of this topic, with their lag in it.
    pub topic: Option<String>,
    /// Only readers of this kind.
    pub kind: Option<ReaderKind>,
    /// Only readers of exactly this name.
    pub name: Option<String>,
    /// Only readers whose names contain this, in any case.
    pub search: Option<String>,
    /// Only readers that are stuck, or only the others.
    pub stuck: Option<bool>,
    /// Only readers that have lost unread records or are about to, or only the others.
    pub losing: Option<bool>,
    /// The order; by name by default.
    pub sort: Option<ReaderOrder>,
    /// How long a wait lasts before it counts as stuck. By default 60 s for a commit, and 10 s for all others.
    pub stuck_after_ms: Option<u64>,
    /// Which page.
    #[serde(flatten)]
    pub paging: Paging,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "the OpenAPI file would show it")]
pub enum ReaderOrder {
    /// By name.
    Name,
    /// The largest lag first.
    Lag,
}

/// One reader, as a request names it.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct NamedReader {
    /// The reader's kind.
    pub kind: ReaderKind,
    /// Its name.
    pub name: String,
    /// Its topic, if several have a reader of this name. Of a group, only its offsets in this topic.
    pub topic: Option<String>,
}

/// Which reader to describe.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct DescribeReader {
    /// Which reader.
    #[serde(flatten)]
    pub named: NamedReader,
    /// How long a wait lasts before it counts as stuck. By default 60 s for a commit, and 10 s for all others.
    pub stuck_after_ms: Option<u64>,
}

fn list(request: &Request, params: ListReaders) -> Result<Page<ReaderSummary>, Error> {
    let ListReaders { topic, kind, name, search, stuck, losing, sort, stuck_after_ms, paging } =
        params;
    check_exists(request, topic.as_deref())?;
    let kinds = kind.map_or(ReaderKind::ALL.to_vec(), |kind| vec![kind]);
    let search = search.unwrap_or_default().to_lowercase();
    let query = Query { kinds, name, topic, transactions: true, ..Query::default() };
    let survey = || {
        let mut survey = Survey::take(request, &query);
        survey.readers.retain(|it| it.id.name.to_lowercase().contains(&search));
        survey
    };
    let by_lag = sort == Some(ReaderOrder::Lag);
    if by_lag || stuck.or(losing).is_some() || query.name.is_some() || query.topic.is_some() {
        return paging.page_of(request, |_| {
            let (mut readers, unanswered) = summaries(request, &survey(), &query, stuck_after_ms);
            readers.retain(|it| losing.is_none_or(|losing| losing == it.losing.is_some()));
            readers.retain(|it| stuck.is_none_or(|stuck| stuck == it.stuck.is_some()));
            if by_lag {
                readers.cold_sort_by_key(|it| Reverse(it.lag));
            }
            Ok(Listed::whole(readers, unanswered))
        });
    }
    let page = paging.page_of(request, |needed| {
        Ok(names::list(request, &query.kinds, &search, needed).unwrap_or_else(|| {
            let Survey { readers, unanswered, .. } = survey();
            Listed::whole(readers.into_iter().map(|it| it.id).collect(), unanswered)
        }))
    })?;
    let (query, silent) = (names::query(&page.items), page.unanswered.clone());
    let mut survey = Survey::take_without(&request.backend, &request.caller, &query, silent);
    survey.readers.retain(|it| page.items.binary_search(&it.id).is_ok());
    let (readers, mut unanswered) = summaries(request, &survey, &query, stuck_after_ms);
    // This node is asked again, and may have failed only the first time.
    let own =
        page.unanswered.iter().filter(|it| unanswered.iter().all(|again| again.node != it.node));
    unanswered.extend(Vec::from_iter(own.cloned()));
    Ok(page.with(readers, unanswered))
}

/// All readers of a survey as a list shows them, and the nodes whose part is missing.
fn summaries(
    request: &Request,
    survey: &Survey,
    query: &Query,
    stuck_after_ms: Option<u64>,
) -> (Vec<ReaderSummary>, Vec<Unanswered>) {
    let diagnosis = Diagnosis::new(request, survey, stuck_after_ms);
    let mut unanswered = diagnosis.bounds.unanswered.clone();
    let losses = Losses::read(&request.backend, query.topic.as_deref(), &mut unanswered);
    let summary = |it| ReaderSummary { losing: losses.of(&diagnosis, it), ..diagnosis.summary(it) };
    (survey.readers.iter().map(summary).collect(), unanswered)
}

fn describe(request: &Request, params: DescribeReader) -> Result<ReaderDetail, Error> {
    let survey = params.named.survey(request)?;
    let found = params.named.one(&survey)?;
    let diagnosis = Diagnosis::new(request, &survey, params.stuck_after_ms);
    let losses = Losses::read(&request.backend, found.id.topic.as_deref(), &mut Vec::new());
    Ok(ReaderDetail {
        summary: ReaderSummary { losing: losses.of(&diagnosis, found), ..diagnosis.summary(found) },
        consumers: found.reader.members.clone(),
        partitions: diagnosis.partitions(&found.reader),
    })
}

/// The name of a group or subscription that has consumers on a topic now.
pub(super) fn active_reader(
    backend: &crate::Backend,
    topic: &str,
) -> Result<Option<String>, Error> {
    let query = Query {
        kinds: ReaderKind::ALL.to_vec(),
        topic: Some(topic.to_owned()),
        ..Query::default()
    };
    let survey = Survey::take_for(backend, &thetis_access::Caller::free(&backend.access), &query);
    survey.check_complete()?;
    Ok(survey.readers.into_iter().find(|it| !it.reader.members.is_empty()).map(|it| it.id.name))
}

/// The transactions that are open in the cluster, the oldest first, as far as the user may see them.
pub(super) fn open_transactions(request: &Request) -> Vec<Transaction> {
    let survey = Survey::take(request, &Query { transactions: true, ..Query::default() });
    let all = survey.transactions.into_iter().map(|(_, it)| it);
    all.filter(|it| writers::may_see(request, it)).collect()
}

/// Refuses a filter that names a hidden topic, whose result would tell who uses it, or no topic at all.
fn check_exists(request: &Request, topic: Option<&str>) -> Result<(), Error> {
    let Some(topic) = topic else { return Ok(()) };
    request.attempt().require(Right(Operation::Describe, Resource::Topic), topic)?;
    request.backend.topic(topic)?;
    Ok(())
}

impl NamedReader {
    /// Checks the rights on what it names, and finds the readers that it may mean.
    fn survey(&self, request: &Request) -> Result<Survey, Error> {
        if self.kind.is_group() {
            request.check(Resource::Group, &self.name)?;
        }
        if let Some(topic) = &self.topic {
            request.check(Resource::Topic, topic)?;
            request.backend.topic(topic)?;
        }
        let (kinds, name, topic) = (vec![self.kind], Some(self.name.clone()), self.topic.clone());
        Ok(Survey::take(
            request,
            &Query { kinds, name, topic, transactions: true, ..Query::default() },
        ))
    }

    fn one<'a>(&self, survey: &'a Survey) -> Result<&'a Found, Error> {
        let id = ReaderName { name: self.name.clone(), kind: self.kind, topic: self.topic.clone() };
        match &survey.readers[..] {
            [only] => Ok(only),
            [] => {
                survey.check_complete()?;
                Err(Error::not_found(format!("there is no {id}; `thetis reader list` shows all")))
            }
            several => Err(Error::conflict(format!(
                "{} topics have a {id}; name one with the parameter topic",
                several.len()
            ))),
        }
    }
}
