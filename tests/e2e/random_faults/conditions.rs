//! The steps of the faults during which a second one can come: those of names, clocks, disks, processors and producers.
//! `incidents` has further ones. Each counts its effects, so that a fault that does nothing cannot pass unnoticed.

use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use thetis_e2e::clock::{self, FakeClock};
use thetis_e2e::say;
use thetis_e2e::seed::{Dice, unique};

use super::kinds::{Condition, Kind};
use super::nodes::name_of;
use super::throttle::{self, Throttle};
use super::torn::{FLOOR_AGE_MAX, Tail};
use super::{Run, full, storm};

/// How long a condition lasts at least. A node that starts needs some of this time to get its shard back.
const LASTS_MS: std::ops::Range<u64> = 10_000..30_000;
/// Below the 5 s after which a resolver asks again.
const DNS_DELAY_MS: std::ops::Range<u64> = 1_200..4_000;
const FLUSH_DELAY_MS: std::ops::Range<u64> = 100..600;
/// All are above the retention.
const CLOCK_ERRORS: [&str; 3] = ["9h", "30d", "365d"];
/// How often the test looks for an open file that lasts long enough to be torn.
const TEAR_ATTEMPTS_MAX: usize = 5;
/// Each flush fills a block. At full speed, a file can be full before the floor has reached it. The device serves one request at
/// a time, so the delays of all files add up.
const TEAR_FLUSH_DELAY: Duration = Duration::from_millis(60);

/// The random choices for one condition.
pub(super) struct Plan {
    pub(super) node: usize,
    pub(super) second: Option<Kind>,
    pub(super) time: Duration,
    pub(super) dice: Dice,
}

impl Plan {
    pub(super) fn other_node(&mut self, count: usize) -> usize {
        (self.node + 1 + self.dice.index(count - 1)) % count
    }

    /// Its node or all nodes, and the words for that.
    fn one_or_all(&mut self, count: usize) -> (std::ops::Range<usize>, &'static str) {
        if self.dice.once_in(2) {
            (0..count, ", as on all nodes")
        } else {
            (self.node..self.node + 1, "")
        }
    }

    pub(super) fn signal(&mut self) -> &'static str {
        if self.dice.once_in(2) { "KILL" } else { "TERM" }
    }
}

fn draw(dice: &mut Dice, ms: std::ops::Range<u64>) -> Duration {
    Duration::from_millis(dice.between(ms.start, ms.end))
}

impl Run<'_> {
    pub(super) fn impose(
        &mut self,
        condition: Condition,
        node: usize,
        second: Option<Kind>,
        mut dice: Dice,
    ) {
        self.await_whole();
        let plan = &mut Plan { node, second, time: draw(&mut dice, LASTS_MS), dice };
        let (count, what) = match condition {
            Condition::StaleName => (self.stale_name(plan), "wrong responses"),
            Condition::SlowDns => (self.slow_dns(plan), "late responses"),
            Condition::TornWrite => (self.torn_write(plan), "changed files"),
            Condition::ClockAhead => (self.wrong_clock(plan, '+'), "log lines with a wrong time"),
            Condition::ClockBehind => (self.wrong_clock(plan, '-'), "log lines with a wrong time"),
            Condition::FullUntilDeletion => (self.full_disks(plan, false), "refusing partitions"),
            Condition::FullUntilRetention => (self.full_disks(plan, true), "refusing partitions"),
            Condition::HangingDisk => (self.hanging_disk(plan), "hanging flushes"),
            Condition::SlowDisk => (self.slow_disk(plan), "late flushes"),
            Condition::Starvation => (self.starve(plan), "stops"),
            Condition::Storm => (self.storm(plan), "new producers"),
            Condition::LargePackets | Condition::ClosedPort | Condition::Isolation => {
                (self.harm_network(condition, plan), "filters")
            }
            Condition::SameAddress => (self.same_address(plan), "wrong address"),
            Condition::Unwritable => (self.unwritable_directory(plan), "wrong owner"),
            Condition::BlockedLog => (self.blocked_log(plan), "full pipe"),
            Condition::LeakedConnections => (self.leaked_connections(plan), "connections"),
            Condition::MemoryLimit => (self.memory_limit(plan), "MiB in use"),
        };
        say(&format!("    {} is over: {count} {what}", Kind::Condition(condition).name()));
        *self.effects.entry(condition).or_default() += count;
    }

    /// Lets the condition last, with the second fault if there is one.
    pub(super) fn hold(&mut self, plan: &mut Plan) {
        let began = Instant::now();
        if let Some(second) = plan.second {
            self.wait(plan.time / 4);
            self.is_second = true;
            self.strike(second, plan.other_node(self.nodes.count()), None);
            self.is_second = false;
        }
        self.wait(plan.time.saturating_sub(began.elapsed()));
    }

    /// The same for a condition that takes one node out. If it is the only fault, the others must take over while it lasts.
    pub(super) fn hold_until_failover(&mut self, plan: &mut Plan) {
        self.hold(plan);
        if plan.second.is_none() && !self.is_second {
            let since = Instant::now();
            self.wait_until("writes resume during the fault", |run| run.clients.unwritten(since));
        }
    }

    fn stale_name(&mut self, plan: &mut Plan) -> u64 {
        let count = self.nodes.count();
        let named = plan.other_node(count);
        // Any other node, also the one that asks.
        let wrong = (named + 1 + plan.dice.index(count - 1)) % count;
        let name = name_of(named);
        self.note(plan.node, &format!("restarts, and gets node {} for {name}", wrong + 1));
        self.nodes.stop(plan.node, plan.signal());
        self.nodes.start_again(plan.node);
        // Half of the time, the node first finds its peers.
        if plan.dice.once_in(2) {
            self.wait(plan.time / 10);
        }
        self.nodes.names().begin_stale(self.nodes.host(plan.node), &name, self.nodes.host(wrong));
        self.hold(plan);
        self.nodes.names().end_stale()
    }

    fn slow_dns(&mut self, plan: &mut Plan) -> u64 {
        let delay = draw(&mut plan.dice, DNS_DELAY_MS);
        let signal = plan.signal();
        self.note(plan.node, &format!("ended by SIG{signal} while DNS takes {delay:?}"));
        self.nodes.names().begin_delay(delay);
        self.nodes.stop(plan.node, signal);
        self.hold_until_failover(plan);
        self.nodes.start_again(plan.node);
        self.wait(2 * delay);
        self.nodes.names().end_delay()
    }

    fn torn_write(&mut self, plan: &mut Plan) -> u64 {
        let tail = (0..TEAR_ATTEMPTS_MAX).find_map(|_| self.tail_below_floor(plan.node));
        let Some(tail) = tail else { return 0 };
        plan.node = tail.leader;
        let what = format!("starts last of all, with the only intact tail of shard {}", tail.shard);
        self.note(plan.node, &what);
        let all = 0..self.nodes.count();
        self.nodes.kill_all();
        let changed = tail.tear();
        all.filter(|node| *node != tail.leader).for_each(|node| self.nodes.start_again(node));
        self.hold(plan);
        self.nodes.start_again(tail.leader);
        changed
    }

    /// Prefers a shard that `node` leads.
    fn tail_below_floor(&mut self, node: usize) -> Option<Tail> {
        self.await_clients();
        let devices = Vec::from_iter((0..self.nodes.count()).map(|it| self.nodes.device(it)));
        devices.iter().for_each(|it| it.delay_flushes(TEAR_FLUSH_DELAY));
        let mut tails = Tail::all(&self.nodes);
        self.wait(FLOOR_AGE_MAX);
        devices.iter().for_each(|it| it.delay_flushes(Duration::ZERO));
        let is_whole = self.nodes.defect().is_none();
        let later = Tail::all(&self.nodes);
        tails.retain(|tail| is_whole && later.iter().any(|it| tail.is_continued_by(it)));
        tails.into_iter().max_by_key(|tail| tail.leader == node)
    }

    fn wrong_clock(&mut self, plan: &mut Plan, sign: char) -> u64 {
        let offset = format!("{sign}{}", CLOCK_ERRORS[plan.dice.index(CLOCK_ERRORS.len())]);
        self.note(plan.node, &format!("restarts with its clock at {offset}"));
        self.nodes.stop(plan.node, plan.signal());
        let library = clock::library().expect("it was there when the run began");
        let clock = FakeClock::attach(&mut self.nodes.cluster[plan.node], &library, &offset);
        let first_hour = this_hour();
        self.nodes.start_again(plan.node);
        self.hold(plan);
        if let Some(idle) = self.idle.as_mut().filter(|_| !self.is_second) {
            idle.add();
            // Rounds of maintenance note since when they are idle.
            self.wait(plan.time / 3);
        }
        let node = &mut self.nodes.cluster[plan.node];
        clock.detach(node);
        let hours = [first_hour, this_hour()];
        let is_wrong = |line: &str| {
            line.starts_with(char::is_numeric) && !hours.iter().any(|it| line.starts_with(it))
        };
        node.latest_log().lines().map(|line| u64::from(is_wrong(line))).sum()
    }

    fn full_disks(&mut self, plan: &mut Plan, is_freed_by_retention: bool) -> u64 {
        let count = self.nodes.count();
        let topic = unique("flood");
        // In another profile, the records would leave for the bucket.
        self.nodes.create_topic(&topic, count, &json!({ "thetis.profile": "WAL_ONLY" }));
        self.note(plan.node, "a topic fills its disk, as on all nodes");
        let _ballast =
            Vec::from_iter((0..count).map(|it| full::ballast(self.nodes.data(it), &mut plan.dice)));
        self.flood(&topic);
        self.hold(plan);
        // The nodes have reclaimed what they could meanwhile.
        let refusing = self.flood(&topic);
        self.check_idle();
        self.wait_until("offsets are committed on full disks", |run| {
            run.idle.as_ref().filter(|it| !it.can_commit()).map(|_| run.free_space())
        });
        if is_freed_by_retention {
            let path = format!("/topics/{topic}");
            let change = json!({ "settings": { "retention.ms": "1000" } });
            self.wait_until("retention is set", |run| run.nodes.api("PATCH", &path, &change).err());
            self.await_clients();
        }
        self.delete_topic(&topic);
        // With the ballast still there.
        self.await_clients();
        refusing
    }

    /// Returns how many partitions refuse records.
    fn flood(&mut self, topic: &str) -> u64 {
        let mut refusing = 0;
        self.wait_until("producers get a storage error", |run| {
            refusing = full::flood(&run.nodes.cluster.bootstrap(), topic, run.nodes.count());
            (refusing == 0).then(|| run.free_space())
        });
        say(&format!("    {}", self.free_space()));
        refusing
    }

    fn free_space(&self) -> String {
        let free = (0..self.nodes.count()).map(|it| full::free_bytes(&self.nodes.data(it)) >> 10);
        format!("the disks have {:?} KiB free", Vec::from_iter(free))
    }

    fn delete_topic(&mut self, topic: &str) {
        self.wait_until("the topic is deleted", |run| {
            let deleted = run.nodes.api("DELETE", &format!("/topics/{topic}"), &Value::Null);
            // A request that got no response may have deleted it.
            deleted.err().filter(|_| run.nodes.has_topic(topic) != Some(false))
        });
    }

    fn hanging_disk(&mut self, plan: &mut Plan) -> u64 {
        self.note(plan.node, "its disk hangs");
        let device = self.nodes.device(plan.node);
        let before = device.late_flushes();
        let _stall = device.stall();
        self.hold_until_failover(plan);
        device.late_flushes() - before
    }

    fn slow_disk(&mut self, plan: &mut Plan) -> u64 {
        let delay = draw(&mut plan.dice, FLUSH_DELAY_MS);
        let (nodes, others) = plan.one_or_all(self.nodes.count());
        self.note(plan.node, &format!("a flush takes {delay:?}{others}"));
        let before = self.nodes.device(plan.node).late_flushes();
        nodes.clone().for_each(|node| self.nodes.device(node).delay_flushes(delay));
        self.hold(plan);
        nodes.for_each(|node| self.nodes.device(node).delay_flushes(Duration::ZERO));
        self.nodes.device(plan.node).late_flushes() - before
    }

    fn starve(&mut self, plan: &mut Plan) -> u64 {
        let (nodes, others) = plan.one_or_all(self.nodes.count());
        self.note(plan.node, &format!("gets 1/{} of a core{others}", throttle::PARTS));
        let running = self.nodes.cluster[nodes].iter().filter(|node| node.is_running());
        let throttles = Vec::from_iter(running.map(|node| Throttle::start(node.process())));
        self.hold(plan);
        throttles.into_iter().map(Throttle::end).sum()
    }

    fn storm(&mut self, plan: &mut Plan) -> u64 {
        self.nodes.create_topic(storm::TOPIC, 1, &json!({}));
        let bootstrap = self.nodes.cluster.bootstrap();
        let acknowledged = storm::Acknowledged::write(&bootstrap);
        self.note(plan.node, &format!("{} new producers write to a partition", storm::PRODUCERS));
        // The storm takes its own time.
        plan.time /= 4;
        let written = thread::scope(|scope| {
            let storm = scope.spawn(|| storm::run(&bootstrap));
            self.hold(plan);
            self.wait_until("the storm is over", |_| (!storm.is_finished()).then(String::new));
            storm.join().expect("the responses are well-formed")
        });
        self.await_clients();
        acknowledged.check_retry(&bootstrap);
        written
    }
}

/// How the lines of a node's log begin now.
fn this_hour() -> String {
    let date = std::process::Command::new("date").args(["-u", "+%FT%H"]).output();
    String::from_utf8_lossy(&date.expect("date can be run").stdout).trim().to_owned()
}
