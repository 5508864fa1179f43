//! Groups of the consumer protocol, as their members see them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;

use super::scene::{Scene, commit, describe, join, offset, offsets_in};
use crate::configs::{ConsumerTimes, GROUP, GroupConfigs};
use crate::coordinator::Machine;
use crate::group::consumers::{LEAVING, LEAVING_FOR_NOW, Share};
use crate::group::message::*;
use crate::group::{Coordinator, Settings};
use crate::wire::ErrorCode;
use crate::wire::OffsetFetchGroup;

/// A heartbeat that says nothing new.
pub(super) fn beat(member: &str, epoch: i32) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        group_id: "g".into(),
        member_id: member.into(),
        epoch,
        group_instance_id: None,
        rack_id: None,
        client_id: member.into(),
        client_host: "/127.0.0.1".into(),
        rebalance_timeout_ms: None,
        topics: None,
        pattern: None,
        matches: None,
        acl_generation: 0,
        assignor: None,
        owned: None,
        session_timeout: Duration::from_secs(45),
        is_share: false,
    }
}

/// The first heartbeat of a member that subscribes to `t`.
pub(super) fn first(member: &str) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        rebalance_timeout_ms: Some(60_000),
        topics: Some(vec!["t".into()]),
        owned: Some(Share::new()),
        ..beat(member, 0)
    }
}

pub(super) fn owning(
    scene: &Scene,
    member: &str,
    epoch: i32,
    partitions: &[i32],
) -> ConsumerHeartbeat {
    use crate::group::consumers::Topics as _;
    let (topic, _) = scene.topics.find("t").expect("the topic");
    let owned = Some(partitions.iter().map(|partition| (topic, *partition)).collect());
    ConsumerHeartbeat { owned, ..beat(member, epoch) }
}

pub(super) fn shown() -> Request {
    Request::DescribeConsumers { group_id: "g".into() }
}

impl Scene {
    /// The response to a heartbeat, without what went to the log.
    pub(super) fn consume(&mut self, beat: ConsumerHeartbeat) -> String {
        let who = beat.member_id.clone();
        let said = self.ask(&who, Request::Consume(beat));
        let responses = said.lines().filter(|line| !line.starts_with("log: "));
        responses.collect::<Vec<_>>().join("\n")
    }
}

pub(super) fn scene_of(partitions: i32) -> Scene {
    let scene = Scene::new();
    scene.topics.set("t", partitions);
    scene
}

#[test]
fn a_partition_moves_only_after_its_reader_let_it_go() {
    let mut scene = scene_of(4);
    assert_eq!(scene.consume(first("a")), "a: epoch 1 (t-0 t-1 t-2 t-3)");
    assert_eq!(scene.consume(first("b")), "b: epoch 2 ()");
    assert_eq!(scene.consume(beat("a", 1)), "a: epoch 1 (t-0 t-1)");
    assert_eq!(scene.consume(beat("b", 2)), "b: epoch 2 as before");
    assert!(scene.ask("?", shown()).starts_with("?: Reconciling 2 uniform"));
    let still = owning(&scene, "a", 1, &[0, 1, 2, 3]);
    assert_eq!(scene.consume(still), "a: epoch 1 as before");
    let given_up = owning(&scene, "a", 1, &[0, 1]);
    assert_eq!(scene.consume(given_up), "a: epoch 2 as before");
    assert_eq!(scene.consume(beat("b", 2)), "b: epoch 2 (t-2 t-3)");
    let settled = "?: Stable 2 uniform [a@2=(t-0 t-1)/(t-0 t-1), b@2=(t-2 t-3)/(t-2 t-3)]\n";
    assert_eq!(scene.ask("?", shown()), settled);

    scene.consume(beat("b", LEAVING));
    assert_eq!(scene.consume(beat("a", 2)), "a: epoch 3 (t-0 t-1 t-2 t-3)");
}

#[test]
fn epochs_fence_members() {
    let mut scene = scene_of(1);
    assert_eq!(scene.consume(beat("a", 1)), "a: consume GroupIdNotFound");
    scene.consume(first("a"));
    assert_eq!(scene.consume(beat("b", 1)), "b: consume UnknownMemberId");
    assert_eq!(scene.consume(beat("a", 2)), "a: consume FencedMemberEpoch");
    scene.topics.set("t", 2);
    assert_eq!(scene.consume(beat("a", 1)), "a: epoch 2 (t-0 t-1)");
    // The response was lost: the member says again what it has.
    let again = owning(&scene, "a", 1, &[0]);
    assert_eq!(scene.consume(again), "a: epoch 2 as before");
    assert_eq!(scene.consume(beat("a", 1)), "a: consume FencedMemberEpoch");
    assert_eq!(scene.consume(first("a")), "a: epoch 2 (t-0 t-1)");

    let of = |member: &str, epoch| Request::Commit(commit(member, epoch, 0, 7));
    assert_eq!(scene.ask("a", of("a", 1)), "a: commit t-0:StaleMemberEpoch\n", "it began anew");
    assert_eq!(scene.ask("b", of("b", 2)), "b: commit t-0:UnknownMemberId\n");
    assert!(scene.ask("a", of("a", 2)).ends_with("a: commit t-0:None\n"));
    let fetch = |member_epoch| {
        let (group_id, member_id) = ("g".into(), Some("a".to_owned()));
        let group = OffsetFetchGroup { group_id, member_id, member_epoch, topics: None };
        Request::FetchOffsets { group, requires_stable: false }
    };
    assert_eq!(scene.ask("a", fetch(1)), "a: offsets StaleMemberEpoch\n");
    assert_eq!(scene.ask("a", fetch(2)), "a: offsets t-0=7/-1\"\"\n");
}

#[test]
fn static_members_come_back_to_what_they_had() {
    let mut scene = scene_of(2);
    let named = |member: &str, epoch| ConsumerHeartbeat {
        group_instance_id: Some("i".into()),
        ..if epoch == 0 { first(member) } else { beat(member, epoch) }
    };
    scene.consume(named("a", 0));
    assert_eq!(scene.consume(named("b", 0)), "b: consume UnreleasedInstanceId");
    assert_eq!(scene.consume(named("a", LEAVING_FOR_NOW)), "a: epoch -2 as before");
    assert_eq!(scene.consume(named("b", 0)), "b: epoch 1 (t-0 t-1)");
    assert_eq!(scene.consume(named("a", 1)), "a: consume FencedInstanceId");
    scene.consume(named("b", LEAVING_FOR_NOW));
    scene.pass(46_000);
    assert_eq!(scene.ask("?", shown()), "?: Empty 2 uniform []\n");
}

#[test]
fn silent_members_and_those_that_keep_partitions_are_removed() {
    let mut scene = scene_of(2);
    scene.consume(first("a"));
    scene.consume(first("b"));
    assert_eq!(scene.consume(beat("a", 1)), "a: epoch 1 (t-0)");
    for _ in 0..2 {
        scene.pass(20_000);
        scene.consume(beat("a", 1));
        scene.consume(beat("b", 2));
    }
    scene.pass(20_000);
    assert_eq!(scene.consume(beat("a", 1)), "a: consume UnknownMemberId");
    assert_eq!(scene.consume(beat("b", 2)), "b: epoch 3 (t-0 t-1)");
    scene.pass(46_000);
    assert_eq!(scene.consume(beat("b", 3)), "b: consume UnknownMemberId");
}

/// After a restart or failover, members had 45 s for their next heartbeat, whatever was set.
#[tokio::test(flavor = "multi_thread")]
async fn the_session_timeout_that_is_set_holds_from_the_start() {
    for (is_share, set, timeout_ms) in [
        (false, None, 90_000),
        (false, Some("consumer.session.timeout.ms"), 50_000),
        (true, Some("share.session.timeout.ms"), 55_000),
    ] {
        let mut scene = scene_of(1);
        let joins = ConsumerHeartbeat { is_share, ..first("a") };
        let catalog = crate::tests::fetch::broker().catalog.clone();
        let set = set.map(|name| (name.to_owned(), timeout_ms.to_string()));
        let meta = &*catalog.environment().meta;
        GROUP.change(meta, &joins.group_id, false, |_| Ok(set.iter().cloned().collect())).unwrap();
        scene.consume(joins);
        let times = ConsumerTimes { session_timeout_ms: 90_000, ..ConsumerTimes::default() };
        let configs = Arc::new(GroupConfigs::new(catalog.environment(), times));
        let mut loading = Coordinator::load(&(Settings::default(), configs), &catalog);
        scene
            .durable
            .iter()
            .for_each(|it| <Coordinator as Machine>::replay(&mut loading, it).unwrap());
        let deadline = Coordinator::start(loading, scene.now).next_deadline();
        assert_eq!(deadline, scene.now.monotonic + Duration::from_millis(timeout_ms));
    }
}

#[test]
fn patterns_are_matched_again_when_topics_change() {
    let mut scene = scene_of(1);
    let seen = |scene: &Scene, names: &[&str]| {
        use crate::group::consumers::Topics as _;
        let topics = names.iter().map(|name| (*name).to_owned()).collect();
        Some(Matches { seen: scene.topics.changes(), topics })
    };
    let asks = ConsumerHeartbeat { topics: None, pattern: Some("t.*".into()), ..first("a") };
    assert_eq!(scene.consume(asks.clone()), "a: match t.*");
    let matches = seen(&scene, &["t"]);
    assert_eq!(scene.consume(ConsumerHeartbeat { matches, ..asks }), "a: epoch 1 (t-0)");
    assert_eq!(scene.consume(beat("a", 1)), "a: epoch 1 as before");
    scene.topics.set("t2", 1);
    assert_eq!(scene.consume(beat("a", 1)), r#"a: match t.* after {"t"}"#);
    let matches = seen(&scene, &["t", "t2"]);
    let again = ConsumerHeartbeat { matches, ..beat("a", 1) };
    assert_eq!(scene.consume(again), "a: epoch 2 (t-0 t2-0)");
}

#[test]
fn an_empty_group_changes_its_protocol() {
    let mut scene = scene_of(1);
    // Its assignment is not a consumer's.
    scene.stable(&["c"]);
    assert_eq!(scene.consume(first("a")), "a: consume GroupIdNotFound");
    scene.ask("c", super::scene::leave(&["c#1"]));
    assert_eq!(scene.consume(first("a")), "a: epoch 1 (t-0)");
    let classic = || Request::Join(Join { requires_known_member_id: false, ..join("d") });
    assert_eq!(scene.ask("?", Request::List), "?: groups g:consumer:Stable\n");
    scene.restart();
    assert!(scene.ask("?", shown()).ends_with(" [a@1=(t-0)/(t-0)]\n"));
    scene.consume(beat("a", LEAVING));
    scene.ask("d", classic());
    scene.pass(10_000);
    assert!(scene.ask("?", describe()).starts_with("?: CompletingRebalance"));
    scene.pass(60_000);
    scene.restart();
    assert_eq!(scene.ask("?", shown()), "?: no consumers\n");
}

#[test]
fn a_deleted_group_is_gone_after_a_restart() {
    let mut scene = scene_of(1);
    scene.consume(first("a"));
    let own = Commit { topics: vec![offsets_in("t", vec![offset(0, 3)])], ..commit("a", 1, 0, 3) };
    scene.ask("a", Request::Commit(own));
    let delete = || Request::DeleteGroup { group_id: "g".into() };
    assert_eq!(scene.ask("?", delete()), "?: deleted NonEmptyGroup\n");
    scene.consume(beat("a", LEAVING));
    assert!(scene.ask("?", delete()).ends_with("?: deleted None\n"));
    scene.restart();
    assert_eq!(scene.ask("?", Request::List), "?: groups \n");
}

/// What a client does, or what happens to it.
#[derive(Clone, Debug)]
enum Step {
    Join {
        client: usize,
        range: bool,
    },
    Beat {
        client: usize,
    },
    /// The client lets go of what is not its any more, and takes up what is.
    Adopt {
        client: usize,
    },
    Leave {
        client: usize,
    },
    Topic {
        partitions: i32,
    },
    Restart,
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        2 => (0..4_usize, any::<bool>()).prop_map(|(client, range)| Step::Join { client, range }),
        6 => (0..4_usize).prop_map(|client| Step::Beat { client }),
        4 => (0..4_usize).prop_map(|client| Step::Adopt { client }),
        1 => (0..4_usize).prop_map(|client| Step::Leave { client }),
        1 => (1..9_i32).prop_map(|partitions| Step::Topic { partitions }),
        1 => Just(Step::Restart),
    ]
}

#[derive(Clone, Debug, Default)]
struct Client {
    epoch: i32,
    reads: Share,
    told: Share,
    /// It was told what to read and has not taken that up.
    is_told: bool,
    /// It has taken up what it was told, and not said so.
    has_news: bool,
}

struct World {
    scene: Scene,
    clients: BTreeMap<usize, Client>,
    replies: u64,
}

impl World {
    fn send(&mut self, client: usize, beat: ConsumerHeartbeat) {
        let reply_to = ReplyTo(1_000_000 + self.replies);
        self.replies += 1;
        let mut events = vec![Event::Request { reply_to, request: Request::Consume(beat) }];
        while let Some(event) = events.pop() {
            for effect in self.scene.coordinator.apply(self.scene.now, event) {
                match effect {
                    Effect::Persist { token, records } => {
                        self.scene.durable.extend(records);
                        events.push(Event::Persisted { token, written: Written::Durable });
                    }
                    Effect::Reply { response: Response::Consume(Ok(answer)), .. } => {
                        let Some(client) = self.clients.get_mut(&client) else { continue };
                        client.epoch = answer.epoch;
                        if let Some(share) = answer.share {
                            client.told = share;
                            client.is_told = true;
                        }
                    }
                    Effect::Reply { response, .. } => panic!("{response:?}"),
                }
            }
        }
        self.scene.coordinator.validate();
    }

    fn beat(&mut self, index: usize) {
        let Some(client) = self.clients.get_mut(&index) else { return };
        let owned = std::mem::take(&mut client.has_news).then(|| client.reads.clone());
        let beat = ConsumerHeartbeat { owned, ..beat(&format!("c{index}"), client.epoch) };
        self.send(index, beat);
    }

    fn adopt(&mut self, index: usize) {
        let Some(client) = self.clients.get_mut(&index) else { return };
        client.has_news |= std::mem::take(&mut client.is_told);
        client.reads.clone_from(&client.told);
        let mut read = BTreeSet::new();
        for partition in self.clients.values().flat_map(|client| &client.reads) {
            assert!(read.insert(partition), "{partition:?} is read twice");
        }
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Join { client, range } => {
                self.clients.insert(client, Client::default());
                let assignor = range.then(|| "range".to_owned());
                self.send(client, ConsumerHeartbeat { assignor, ..first(&format!("c{client}")) });
            }
            Step::Beat { client } => self.beat(client),
            Step::Adopt { client } => self.adopt(client),
            Step::Leave { client } => {
                if self.clients.remove(&client).is_some() {
                    self.send(client, beat(&format!("c{client}"), LEAVING));
                }
            }
            Step::Topic { partitions } => self.scene.topics.set("t", partitions),
            Step::Restart => self.scene.restart(),
        }
    }
}

proptest! {
    /// No partition is ever read by two clients; once all is quiet, each is read by one, and shares are even.
    #[test]
    fn any_history_shares_partitions_out(steps in prop::collection::vec(any_step(), 1..100)) {
        let scene = scene_of(4);
        let mut world = World { scene, clients: BTreeMap::new(), replies: 0 };
        for step in steps {
            world.step(step);
        }
        for _ in 0..8 {
            for client in 0..4 {
                world.beat(client);
                world.adopt(client);
            }
        }
        if world.clients.is_empty() {
            return Ok(());
        }
        use crate::group::consumers::Topics as _;
        let (_, partitions) = world.scene.topics.find("t").expect("the topic");
        let loads: Vec<usize> = world.clients.values().map(|client| client.reads.len()).collect();
        prop_assert_eq!(loads.iter().sum::<usize>(), usize::try_from(partitions).unwrap());
        prop_assert!(loads.iter().max().unwrap() - loads.iter().min().unwrap() <= 1, "{loads:?}");
        // State is a replay of the log, and so is the snapshot.
        let live = world.scene.coordinator.snapshot();
        prop_assert_eq!(&live, &world.scene.replayed().snapshot());
    }

    /// Members that subscribe to different topics have shares that no single move would make more even.
    #[test]
    fn uniform_shares_are_as_even_as_subscriptions_allow(
        counts in prop::collection::vec(0..7_i32, 1..5),
        wishes in prop::collection::vec(prop::collection::btree_set(0..4_usize, 0..4), 1..6),
    ) {
        use crate::group::consumers::assign::{Assignor, Reader};
        let id = |topic: usize| thetis_catalog::TopicId::from_bytes([u8::try_from(topic).unwrap() + 1; 16]);
        let topics = counts.iter().enumerate().map(|(topic, count)| (id(topic), *count)).collect();
        let nothing = Share::new();
        let reader = |wish: &BTreeSet<usize>| Reader {
            topics: wish.iter().filter(|topic| **topic < counts.len()).map(|topic| id(*topic)).collect(),
            has: &nothing,
            order: (None, ""),
        };
        let readers: Vec<Reader<'_>> = wishes.iter().map(reader).collect();
        for assignor in [Assignor::Uniform, Assignor::Range] {
            let shares = assignor.assign(&topics, &readers);
            let mut given = Share::new();
            for (share, reader) in shares.iter().zip(&readers) {
                for partition in share {
                    prop_assert!(reader.topics.contains(&partition.0) && given.insert(*partition));
                    let others = shares.iter().zip(&readers);
                    let mut others = others.filter(|(_, other)| other.topics.contains(&partition.0));
                    let is_even = others.all(|(other, _)| other.len() + 2 > share.len());
                    prop_assert!(is_even || assignor == Assignor::Range);
                }
            }
            let wanted = |topic: usize| readers.iter().any(|reader| reader.topics.contains(&id(topic)));
            let wanted = counts.iter().enumerate().filter(|(topic, _)| wanted(*topic));
            let wanted: i32 = wanted.map(|(_, count)| count).sum();
            prop_assert_eq!(given.len(), usize::try_from(wanted).unwrap());
        }
    }
}

#[test]
fn a_full_group_refuses_members() {
    let mut scene = Scene::with(Settings { group_size_max: 1, ..Settings::default() });
    scene.topics.set("t", 1);
    scene.consume(first("a"));
    assert_eq!(
        scene.consume(first("b")),
        format!("b: consume {:?}", ErrorCode::GroupMaxSizeReached)
    );
}
