//! Every version of every API against its row in the table of rights, and requests that outlast a right.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use thetis_access::rights::{Effect, Instead, Protocol, Right, Row};
use thetis_access::{
    ANY_NAME, Access, CLUSTER, Caller, Change, Operation, Pattern, Permission, Resource, Rule,
};
use thetis_types::Currency;

use super::fetch::{broker, create};
use super::shares::append;
use super::storage::client;
use crate::api::authorize::{Gate, Verdict, row_of};
use crate::cluster::wire_id;
use crate::wire::sample::{Sample, Source, Word, for_each_api};
use crate::wire::*;
use crate::{Broker, api};

/// Of the topic, the group and the transaction in all requests.
const NAME: &str = "orders";

/// The id of that topic.
static TOPIC_ID: OnceLock<Uuid> = OnceLock::new();

/// Rights that a full request does not bring into play at the gate. `InitProducerId` has a test below, and the topics of
/// share sessions have one in `shares`.
const CHECKED_ELSEWHERE: [(&str, Resource); 3] = [
    ("InitProducerId", Resource::Cluster),
    ("ShareFetch", Resource::Topic),
    ("ShareAcknowledge", Resource::Topic),
];

/// Rights that decide what a response shows.
const FILTERS: [(&str, Resource); 5] = [
    ("ListGroups", Resource::Group),
    ("ListTransactions", Resource::TransactionalId),
    ("ConsumerGroupDescribe", Resource::Topic),
    ("ShareGroupDescribe", Resource::Topic),
    ("DescribeShareGroupOffsets", Resource::Topic),
];

struct Scene {
    broker: Arc<Broker>,
    access: Arc<Access>,
}

fn rule(user: &str, permission: Permission, Right(operation, resource): Right) -> Rule {
    let name = if resource == Resource::Cluster { CLUSTER } else { ANY_NAME };
    Rule {
        resource,
        pattern: Pattern::Literal,
        name: name.to_owned(),
        principal: format!("User:{user}"),
        host: ANY_NAME.to_owned(),
        operation,
        permission,
    }
}

impl Scene {
    fn new() -> Scene {
        Scene::with(thetis_access::Settings::default())
    }

    fn with(settings: thetis_access::Settings) -> Scene {
        let broker = broker();
        create(&broker, NAME);
        let environment = broker.catalog.environment().clone();
        let settings = thetis_access::Settings { obeys_rules: true, ..settings };
        let access = Access::open(environment.meta, environment.entropy, settings).unwrap();
        Scene { broker, access }
    }

    fn user(&self, allowed: &[Right], denied: &[Right]) -> Arc<Caller> {
        let user = format!("{allowed:?}{denied:?}");
        let allowed = allowed.iter().map(|it| rule(&user, Permission::Allow, *it));
        let denied = denied.iter().map(|it| rule(&user, Permission::Deny, *it));
        self.access.change(allowed.chain(denied).map(Change::AddRule).collect()).unwrap();
        Arc::new(Caller::new(&self.access, &user, "127.0.0.1".into()))
    }

    /// A user who may do everything but this, and what would do instead.
    fn user_without(&self, row: &Row, right: Right) -> Arc<Caller> {
        let kinds =
            [Resource::Topic, Resource::Group, Resource::Cluster, Resource::TransactionalId];
        let mut denied = vec![right];
        if let Some(Instead::Cluster(operation)) = row.instead {
            denied.push(Right(operation, Resource::Cluster));
        }
        self.user(&kinds.map(|kind| Right(Operation::All, kind)), &denied)
    }

    fn revoke_all(&self) {
        let all = self.access.state().rules.iter().cloned().map(Change::RemoveRule).collect();
        self.access.change(all).unwrap();
    }

    /// What a handler would get of a request, and what the client would get if the handler said `response`.
    fn judge(
        &self,
        caller: &Arc<Caller>,
        (version, request): (i16, Request),
        mut response: Response,
    ) -> (String, String) {
        let left = match Gate::default().admit(&self.broker, caller, request, version) {
            Verdict::Granted(left) => Some(left),
            Verdict::Partly(left, amend) => {
                amend(&mut response);
                Some(left)
            }
            Verdict::Denied(denial) => return (String::new(), format!("{denial:?}")),
        };
        (format!("{left:?}"), format!("{response:?}"))
    }
}

fn word(source: &mut Source) -> Option<Word> {
    let field = source.field.rsplit('.').next()?;
    Some(match field {
        "topic_id" => Word::Bytes(TOPIC_ID.get()?.0.to_vec().into()),
        "key_type" => Word::Number([0, 1][source.below(2)]),
        "resource_type" => Word::Number([2, 4, 32][source.below(3)]),
        "session_id" => Word::Number(0),
        "records" => Word::Bytes(Bytes::new()),
        "cluster_id" | "rack_id" => Word::Text("other".to_owned()),
        _ => Word::Text(NAME.to_owned()),
    })
}

/// The samples of a message that have the most fields.
fn fullest<T: Sample + Debug>(version: i16) -> Vec<T> {
    let sample = |seed| T::sample(&mut Source::with(seed, version, word), false);
    let mut all: Vec<T> = (0..32).map(sample).collect();
    all.sort_by_cached_key(|it| Reverse(format!("{it:?}").matches([':', ',', '(', '"']).count()));
    all.truncate(4);
    all
}

fn is_refusal(response: &str) -> bool {
    // That the settings of a new topic are not shown refuses nothing.
    let response = response.replace("topic_config_error_code: TopicAuthorizationFailed", "");
    response.contains("AuthorizationFailed")
}

fn check_api<R>((scene, seen): (&Scene, &mut BTreeSet<&'static str>))
where
    R: Call + Sample + Debug + Into<Request>,
    R::Response: Sample + Debug + Default + Clone + Into<Response>,
{
    let row = row_of(R::API);
    seen.insert(row.name);
    let versions = R::API.version_min()..=R::API.version_max();
    let of_version =
        |version| fullest::<R>(version).into_iter().map(move |it| (version, it.into()));
    let requests: Vec<(i16, Request)> = versions.flat_map(of_version).collect();
    let judge = |caller, request: &(i16, Request)| {
        scene.judge(caller, request.clone(), R::Response::default().into())
    };
    let (nobody, entitled) = (scene.user(&[], &[]), scene.user(row.needs, &[]));
    for request in &requests {
        assert!(!is_refusal(&judge(&entitled, request).1), "with its rights: {request:?}");
        let (left, response) = judge(&nobody, request);
        let needs_right = !row.needs.is_empty() && row.effect != Effect::Lists;
        assert_eq!(is_refusal(&response), needs_right, "without rights: {request:?}");
        // Version 0 of Metadata cannot ask for nothing; it may create nothing, and its response is replaced.
        let keeps_names = (R::API, request.0) == (ApiKey::Metadata, 0);
        assert!(!needs_right || keeps_names || !left.contains(NAME), "{left}");
    }
    for right in row.needs.iter().filter(|it| !CHECKED_ELSEWHERE.contains(&(row.name, it.1))) {
        let almost = scene.user_without(row, *right);
        let is_needed = if FILTERS.contains(&(row.name, right.1)) {
            let request = requests.last().unwrap();
            let full: Response = fullest::<R::Response>(request.0).remove(0).into();
            let names =
                |caller| scene.judge(caller, request.clone(), full.clone()).1.matches(NAME).count();
            names(&almost) < names(&entitled)
        } else {
            let refuses = |it: &(i16, Request)| {
                is_refusal(&scene.judge(&almost, it.clone(), R::Response::default().into()).1)
            };
            requests.iter().any(refuses)
        };
        assert!(is_needed, "{} does not need {right}", row.name);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_api_needs_the_rights_of_its_row_and_no_others() {
    let scene = Scene::new();
    TOPIC_ID.set(wire_id(scene.broker.cluster.topic(NAME).unwrap().id)).unwrap();
    let mut seen = BTreeSet::new();
    for_each_api!(check_api, (&scene, &mut seen));
    assert_eq!(seen, ApiKey::ALL.iter().map(|api| api.name()).collect());
    assert_eq!(seen, Protocol::Kafka.rows().iter().map(|row| row.name).collect());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idempotent_producer_and_a_new_topic_need_their_rights() {
    let scene = Scene::new();
    let is_refused = |rights: &[Right], request: Request, response: Response| {
        is_refusal(&scene.judge(&scene.user(rights, &[]), (4, request), response).1)
    };
    let topic = |operation| Right(operation, Resource::Topic);
    for (right, expected) in [
        (topic(Operation::Read), true),
        (topic(Operation::Write), false),
        (Right(Operation::IdempotentWrite, Resource::Cluster), false),
    ] {
        let request = InitProducerIdRequest::default().into();
        assert_eq!(
            is_refused(&[right], request, InitProducerIdResponse::default().into()),
            expected
        );
    }
    let topics =
        Some(vec![MetadataRequestTopic { name: Some("new".into()), ..Default::default() }]);
    let request = MetadataRequest { topics, allow_auto_topic_creation: true, ..Default::default() };
    for (second, expected) in [(Operation::Read, true), (Operation::Create, false)] {
        let rights = [topic(Operation::Write), topic(second)];
        let response = MetadataResponse::default().into();
        assert_eq!(is_refused(&rights, request.clone().into(), response), expected);
    }
}

/// A request was judged when it arrived, and then returned what was written after the right was gone.
#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_that_waits_while_its_right_is_revoked_gets_nothing() {
    let scene = Scene::new();
    let topic_id = wire_id(scene.broker.cluster.topic(NAME).unwrap().id);
    let rights = [Resource::Topic, Resource::Group].map(|it| Right(Operation::Read, it));
    let partitions = vec![FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
    let by_name =
        FetchTopic { topic: NAME.into(), partitions: partitions.clone(), ..Default::default() };
    let by_id = FetchTopic { topic_id, partitions, ..Default::default() };
    let fetch = |topic| FetchRequest { topics: vec![topic], ..Default::default() }.into();
    let share = ShareFetchRequest { group_id: Some(NAME.into()), ..Default::default() };
    for (version, request) in [(11, fetch(by_name)), (13, fetch(by_id)), (1, share.into())] {
        let caller = scene.user(&rights, &[]);
        let Verdict::Partly(request, amend) =
            Gate::default().admit(&scene.broker, &caller, request, version)
        else {
            panic!("nothing looks at the response")
        };
        scene.revoke_all();
        append(&scene.broker, 0, 1);
        let reply = api::respond(scene.broker.clone(), request, version, client()).await;
        let mut response = reply.unwrap().unwrap().response;
        amend(&mut response);
        assert!(is_refusal(&format!("{response:?}")), "{response:?}");
        if let Response::Fetch(fetched) = response {
            assert_eq!(fetched.responses[0].partitions[0].records.len_bytes(), 0);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_that_waits_while_its_node_falls_behind_gets_nothing_and_can_be_retried() {
    let currency = Arc::new(Mutex::new(Currency::Current));
    let told = currency.clone();
    let ask = Arc::new(move || *told.lock().unwrap());
    let scene = Scene::with(thetis_access::Settings { currency: Some(ask), ..Default::default() });
    let partitions = vec![FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = vec![FetchTopic { topic: NAME.into(), partitions, ..Default::default() }];
    let request = FetchRequest { topics, ..Default::default() }.into();
    let caller = scene.user(&[Right(Operation::Read, Resource::Topic)], &[]);
    let Verdict::Partly(request, amend) =
        Gate::default().admit(&scene.broker, &caller, request, 11)
    else {
        panic!("nothing looks at the response")
    };
    *currency.lock().unwrap() = Currency::Behind;
    append(&scene.broker, 0, 1);
    let reply = api::respond(scene.broker.clone(), request, 11, client()).await;
    let mut response = reply.unwrap().unwrap().response;
    amend(&mut response);
    let Response::Fetch(fetched) = response else { panic!("{response:?}") };
    let partition = &fetched.responses[0].partitions[0];
    assert_eq!(partition.records.len_bytes(), 0);
    assert_eq!(partition.error_code, ErrorCode::NotLeaderOrFollower);
}
