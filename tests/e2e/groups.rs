//! Consumer groups: rebalance when a member leaves, and committed offsets over restarts.

use std::collections::{BTreeMap, BTreeSet};

use thetis_e2e::driver::Driver;
use thetis_e2e::seed::unique;
use thetis_e2e::server::{Server, Stop};
use thetis_e2e::wait::eventually;
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};
use thetis_e2e::wire::requests::LATEST;
use thetis_e2e::wire::{Connection, code};

const PARTITIONS: i32 = 6;
const RECORDS_A_ROUND: i32 = 5;

/// A member as a process, and what it has said so far.
struct Member {
    driver: Driver,
    assigned: BTreeSet<i32>,
    /// Partition and offset of each record shown.
    records: Vec<(i32, i64)>,
    /// Partition and offset of each commit, also of those that it made unasked, before a rebalance.
    commits: Vec<(i32, i64)>,
}

impl Member {
    fn new(driver: Driver) -> Member {
        Member { driver, assigned: BTreeSet::new(), records: Vec::new(), commits: Vec::new() }
    }

    /// Takes in what the member said since the last time.
    fn listen(&mut self) {
        while let Some(line) = self.driver.ready_line() {
            self.hear(&line);
        }
    }

    fn hear(&mut self, line: &str) {
        let mut words = line.split(' ');
        match words.next() {
            Some("assigned") => {
                let list = words.next().unwrap_or_default().split(',');
                self.assigned = list.filter_map(|partition| partition.parse().ok()).collect();
            }
            Some("record") => {
                let partition = words.next().and_then(|word| word.parse().ok());
                let offset = words.next().and_then(|word| word.parse().ok());
                let partition = partition.expect("a record has a partition");
                self.records.push((partition, offset.expect("a record has an offset")));
            }
            Some("committed") => {
                let offset = |one: &str| -> (i32, i64) {
                    let (partition, offset) = one.split_once(':').expect("partition and offset");
                    (partition.parse().expect("a partition"), offset.parse().expect("an offset"))
                };
                self.commits
                    .extend(words.next().unwrap_or_default().split_terminator(',').map(offset));
            }
            _ => {}
        }
    }

    /// Has the member commit what it has shown, and returns all commits since the last call. If a rebalance refuses
    /// the commit, the records are shown again.
    fn commit(&mut self) -> Vec<(i32, i64)> {
        self.driver.send("commit");
        loop {
            let line = self.driver.next_line().expect("a member answers before it ends");
            self.hear(&line);
            if line.starts_with("refused") || line.starts_with("committed") {
                return std::mem::take(&mut self.commits);
            }
        }
    }

    fn leave(mut self) {
        self.driver.send("leave");
        self.driver.await_word("left");
        self.driver.finish();
    }
}

#[test]
fn confluent_members() {
    let start = |bootstrap: &str, topic: &str, group: &str| {
        let options = ["--bootstrap", bootstrap, "--topic", topic, "--group", group];
        Driver::python("member.py", &options)
    };
    life_of_a_group(start);
}

/// The same in the protocol in which the server shares partitions out (KIP-848).
#[test]
#[ignore = "ci: slow"]
fn members_of_the_consumer_protocol() {
    life_of_a_group(|bootstrap: &str, topic: &str, group: &str| {
        let options = ["--bootstrap", bootstrap, "--topic", topic, "--group", group];
        Driver::python("member.py", &[&options[..], &["--protocol", "consumer"]].concat())
    });
}

#[test]
#[ignore = "ci: node"]
fn kafkajs_members() {
    life_of_a_group(|bootstrap: &str, topic: &str, group: &str| {
        Driver::node("member.js", &[bootstrap, topic, group])
    });
}

/// A member of the consumer protocol joins a classic group and leaves it again, while classic members come and read on.
#[test]
#[ignore = "ci: node"]
fn members_of_both_protocols() {
    let migrate = |assignor: &str| {
        let mut server = Server::start();
        let (topic, bootstrap) = (unique("both"), server.bootstrap().to_owned());
        server.connect().create_topic(&topic, PARTITIONS, &[]);
        let join = |protocol: &str| {
            let options = ["--bootstrap", &bootstrap, "--topic", &topic, "--group", &topic];
            let more = ["--protocol", protocol, "--assignor", assignor];
            Member::new(match (protocol, assignor) {
                ("classic", "of kafkajs") => {
                    Driver::node("member.js", &[&bootstrap, &topic, &topic])
                }
                _ => Driver::python("member.py", &[&options[..], &more].concat()),
            })
        };
        let (mut members, mut committed) = (Vec::new(), BTreeMap::new());
        for (protocol, each) in [("classic", 6), ("consumer", 3), ("classic", 2)] {
            members.push(join(protocol));
            await_shares(&mut members, each);
            round(&server, &topic, &mut members, &mut committed);
        }
        server.restart(Stop::Kill);
        round(&server, &topic, &mut members, &mut committed);
        members.remove(1).leave();
        await_shares(&mut members, 3);
        round(&server, &topic, &mut members, &mut committed);
    };
    // Most of the time goes into waiting for heartbeats.
    std::thread::scope(|scope| {
        for assignor in ["range", "cooperative-sticky", "of kafkajs"] {
            scope.spawn(move || migrate(assignor));
        }
    });
}

/// Three members share six partitions; one leaves; the server is killed, then stopped in order; all
/// leave and a new one comes. No record is passed over, and none is shown again once it was committed.
fn life_of_a_group(start: impl Fn(&str, &str, &str) -> Driver) {
    let mut server = Server::start();
    let topic = unique("group");
    let group = unique("members");
    server.connect().create_topic(&topic, PARTITIONS, &[]);
    let bootstrap = server.bootstrap().to_owned();
    let join = || Member::new(start(&bootstrap, &topic, &group));
    let mut committed = BTreeMap::new();

    let mut members = vec![join(), join(), join()];
    await_shares(&mut members, 2);
    round(&server, &topic, &mut members, &mut committed);

    members.pop().expect("there are three").leave();
    await_shares(&mut members, 3);
    round(&server, &topic, &mut members, &mut committed);

    server.restart(Stop::Kill);
    round(&server, &topic, &mut members, &mut committed);

    server.restart(Stop::Term);
    round(&server, &topic, &mut members, &mut committed);

    for member in members {
        member.leave();
    }
    let mut late = vec![join()];
    await_shares(&mut late, 6);
    round(&server, &topic, &mut late, &mut committed);
    server.restart(Stop::Kill);
    // kafkajs spins for ever if it is stopped while it adapts to a changed list of brokers.
    round(&server, &topic, &mut late, &mut committed);
    for member in late {
        member.leave();
    }
}

/// Waits until the members' partitions are all the topic's, without overlap, and so many for each.
fn await_shares(members: &mut [Member], each: usize) {
    eventually("the partitions are shared out evenly", || {
        for member in members.iter_mut() {
            member.listen();
        }
        let all: BTreeSet<i32> =
            members.iter().flat_map(|member| member.assigned.iter().copied()).collect();
        let even = members.iter().all(|member| member.assigned.len() == each);
        even && all.len() == each * members.len()
    });
}

/// Produces to every partition, and waits until the members have shown and committed it all; `committed` is
/// the offset by partition.
fn round(server: &Server, topic: &str, members: &mut [Member], committed: &mut BTreeMap<i32, i64>) {
    let mut expected = BTreeSet::new();
    let mut ends = BTreeMap::new();
    let mut connection = server.connect();
    for partition in 0..PARTITIONS {
        for number in 0..RECORDS_A_ROUND {
            let record = Record::new(batch::now_ms(), format!("value-{number}").as_bytes());
            let bytes = batch::encode(&[record], Codec::None, Producer::ANONYMOUS);
            let produced = connection.produce(topic, partition, &bytes);
            let produced = produced.expect("Produce is answered");
            assert_eq!(produced.code, code::NONE);
            expected.insert((partition, produced.base_offset));
            ends.insert(partition, produced.base_offset + 1);
        }
    }
    let mut shown = BTreeSet::new();
    eventually("all records are shown and committed", || {
        for member in members.iter_mut() {
            member.listen();
            for record in member.records.drain(..) {
                assert!(
                    expected.contains(&record),
                    "{record:?} was never produced, or is shown after its commit: {committed:?}"
                );
                shown.insert(record);
            }
        }
        if shown.len() < expected.len() {
            return None;
        }
        for (partition, offset) in members.iter_mut().flat_map(Member::commit) {
            let highest = committed.entry(partition).or_default();
            *highest = offset.max(*highest);
        }
        (*committed == ends).then_some(())
    });
    // Shown twice before the commit, where a rebalance came between.
    for member in members {
        member.records.clear();
    }
}

/// Offset, metadata and leader epoch of a commit survive both ways to end.
/// <https://github.com/AutoMQ/automq/issues/163>
#[test]
fn o06_committed_offset_survives_restarts() {
    let mut server = Server::start();
    let topic = unique("committed");
    let group = unique("reader");
    let mut connection = server.connect();
    connection.create_topic(&topic, 1, &[]);
    let records: Vec<Record> = (0..1000).map(|time| Record::new(time, b"v")).collect();
    let bytes = batch::encode(&records, Codec::None, Producer::ANONYMOUS);
    let produced = connection.produce(&topic, 0, &bytes).expect("Produce is answered");
    assert_eq!(produced.code, code::NONE);
    let bootstrap = server.bootstrap().to_owned();
    let act = |act: &str, more: &[&str]| {
        let mut arguments = vec![act, "--bootstrap", &bootstrap, "--topic", &topic];
        arguments.extend(["--group", group.as_str()]);
        arguments.extend(more);
        Driver::python("records.py", &arguments).finish_json().remove(0)
    };
    act("commit", &["--offset", "500", "--metadata", "half way, ünïcode"]);
    for stop in [Stop::Term, Stop::Kill] {
        server.restart(stop);
        let found = act("committed", &[]);
        assert_eq!(found["offset"], 500, "after {stop:?}");
        assert_eq!(found["metadata"], "half way, ünïcode", "after {stop:?}");
        assert_eq!(found["epoch"], 0, "after {stop:?}");
    }
}

/// After a restart a consumer reads from the beginning while a producer appends: every offset comes once, also
/// where what was recovered meets what is new. <https://github.com/apache/iggy/pull/2958>
#[test]
fn o23_from_recovered_to_new_records() {
    let mut server = Server::start();
    let topic = unique("border");
    let mut connection = server.connect();
    connection.create_topic(&topic, 1, &[]);
    let append = |connection: &mut Connection| {
        let record = Record::new(batch::now_ms(), b"value");
        let bytes = batch::encode(&[record], Codec::None, Producer::ANONYMOUS);
        connection.produce(&topic, 0, &bytes).expect("Produce is answered").code
    };
    for stop in [Stop::Term, Stop::Kill] {
        for _ in 0..1000 {
            assert_eq!(append(&mut connection), code::NONE);
        }
        let recovered = connection.list_offset(&topic, 0, LATEST).offset;
        server.restart(stop);
        connection = server.connect();
        let group = unique("border");
        let options = ["--bootstrap", server.bootstrap(), "--topic", &topic, "--group", &group];
        let mut member = Member::new(Driver::python("member.py", &options));
        let all = recovered + 500;
        for _ in recovered..all {
            assert_eq!(append(&mut connection), code::NONE);
        }
        eventually("every record was shown", || {
            member.listen();
            member.records.last().is_some_and(|(_, last)| *last + 1 == all)
        });
        let offsets: Vec<i64> = member.records.iter().map(|(_, offset)| *offset).collect();
        assert_eq!(offsets, (0..all).collect::<Vec<i64>>(), "{stop:?}");
        member.leave();
    }
}

/// JoinGroup v0 has no rebalance timeout. The session timeout stands in for it; taken as -1 or 0, the first
/// member would be thrown out while the second joins. <https://github.com/kafka4beam/brod/pull/465>
#[test]
fn o10_join_group_v0() {
    let server = Server::start();
    let group = unique("v0");
    let (mut first, mut second) = (server.connect(), server.connect());
    first.find_coordinator(&group);
    let session_ms = 30_000;
    let sent = "JoinGroup is sent";

    let alone = eventually("the coordinator has loaded its groups", || {
        first.send_join_v0(&group, "", session_ms).expect(sent);
        let joined = first.receive_join_v0();
        let loading = [
            code::COORDINATOR_LOAD_IN_PROGRESS,
            code::COORDINATOR_NOT_AVAILABLE,
            code::NOT_COORDINATOR,
        ];
        (!loading.contains(&joined.code)).then_some(joined)
    });
    assert_eq!((alone.code, &alone.leader), (code::NONE, &alone.member));
    first.send_sync_v0(&group, &alone, &[(&alone.member, b"all")]).expect(sent);
    assert_eq!(first.receive_sync_v0(), (code::NONE, b"all".to_vec()));

    second.send_join_v0(&group, "", session_ms).expect(sent);
    eventually("the first member is told of the rebalance", || {
        let heartbeat = first.heartbeat(&group, &alone);
        assert!(
            heartbeat == code::NONE || heartbeat == code::REBALANCE_IN_PROGRESS,
            "the first member's heartbeat got {heartbeat}"
        );
        heartbeat == code::REBALANCE_IN_PROGRESS
    });
    first.send_join_v0(&group, &alone.member, session_ms).expect(sent);
    let (led, followed) = (first.receive_join_v0(), second.receive_join_v0());
    assert_eq!((led.code, followed.code), (code::NONE, code::NONE));
    assert_eq!(led.generation, followed.generation);
    assert_eq!((&led.leader, &followed.leader), (&led.member, &led.member));
    assert_eq!(led.members.len(), 2, "{led:?}");
    assert!(followed.members.is_empty(), "only the leader is told the members");

    let shares: [(&str, &[u8]); 2] = [(&led.member, b"one"), (&followed.member, b"two")];
    second.send_sync_v0(&group, &followed, &[]).expect(sent);
    first.send_sync_v0(&group, &led, &shares).expect(sent);
    assert_eq!(first.receive_sync_v0(), (code::NONE, b"one".to_vec()));
    assert_eq!(second.receive_sync_v0(), (code::NONE, b"two".to_vec()));
    assert_eq!(first.heartbeat(&group, &led), code::NONE);
    assert_eq!(second.heartbeat(&group, &followed), code::NONE);
}
