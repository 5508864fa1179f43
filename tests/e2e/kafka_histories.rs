//! Random histories give the same outcomes on Apache Kafka and on Thetis (`docs/conformance/kafka-histories.md`).

use thetis_e2e::apache::Apache;
use thetis_e2e::skip;

use crate::histories::Histories;

/// Compaction, retention and timeouts come soon and cost little. Groups, sessions and producers never expire.
///
/// The offsets topic has as many partitions as in Thetis: a transaction that has one group has all groups of its partition.
const APACHE_SETTINGS: &str = "\
offsets.topic.num.partitions=50
log.initial.task.delay.ms=0
log.retention.check.interval.ms=300
log.cleaner.backoff.ms=100
log.cleaner.dedupe.buffer.size=2097152
log.index.size.max.bytes=4096
log.segment.delete.delay.ms=1000
transaction.abort.timed.out.transaction.cleanup.interval.ms=300
offsets.retention.check.interval.ms=86400000
group.consumer.assignment.interval.ms=0
group.consumer.assignor.offload.enable=false
group.consumer.session.timeout.ms=1800000
group.consumer.max.session.timeout.ms=1800000
broker.session.timeout.ms=600000
";

const THETIS_FLAGS: [&str; 4] = [
    "--maintenance-interval=300ms",
    "--group-rebalance-delay=0ms",
    "--group-consumer-session-timeout=30m",
    "--group-consumer-session-timeout-max=30m",
];

fn compare(kind: &str, histories: Histories, more: &[&str]) {
    let apache = match Apache::start_with(APACHE_SETTINGS) {
        Ok(apache) => apache,
        Err(why) => return skip(&why),
    };
    let addresses = format!("--apache=,,{}", apache.address);
    histories.play(&THETIS_FLAGS, &[&[kind, &addresses], more].concat());
}

#[test]
#[ignore = "ci: java, node, go"]
fn fixed_histories_agree_and_planted_faults_are_found() {
    compare("kafka", Histories { nodes: 1, seed: 1, times: 12 }, &["--planted"]);
}

#[test]
#[ignore = "run by `cargo xtask experiment histories kafka`"]
fn fresh_histories_agree() {
    compare("kafka", Histories::fresh(1000), &[]);
}

#[test]
#[ignore = "ci: java, nightly"]
fn readers_get_as_much_while_time_passes() {
    compare("kafka-time", Histories { nodes: 3, ..Histories::fresh(20) }, &[]);
}
