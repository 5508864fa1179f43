//! Generated histories of a link, from Thetis and from Apache Kafka. Owns their servers and seeds; the history and its judge are
//! in `clients/python/links/history.py`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use thetis_e2e::apache::Apache;
use thetis_e2e::builder::Builder;
use thetis_e2e::say;

use crate::histories::Histories;
use crate::links::{Sites, node, three};

/// Histories mostly wait.
const AT_ONCE: usize = 10;

const APACHE_SETTINGS: &str =
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
auto.create.topics.enable=false
log.retention.ms=-1
log.initial.task.delay.ms=0
log.retention.check.interval.ms=500
log.cleaner.backoff.ms=300
log.cleaner.dedupe.buffer.size=4194304
log.index.size.max.bytes=65536
";

fn play(seed: u64, apache: Option<&Apache>, has_clusters: bool) {
    let start = |node: Builder| {
        let flags = [
            "--access-enforce-acls=true",
            "--access-super-users=User:ANONYMOUS",
            "--topic-auto-create=false",
        ];
        let node = node.flags(flags);
        if has_clusters { three(node) } else { vec![node.start()] }
    };
    let mut sites = Sites::default();
    sites.seed = Some(seed);
    sites.thetis.insert("west", start(node()));
    match apache {
        Some(apache) => sites.apache.push(apache.address.clone()),
        None => {
            drop(sites.thetis.insert("east", start(node().flags(["--topic-retention=forever"]))))
        }
    }
    sites.run("history", tempfile::tempdir().expect("a directory can be made").path());
}

fn play_all(Histories { nodes, seed, times }: Histories, is_from_apache: bool) {
    let seeds = seed..seed.saturating_add(times);
    let apache = is_from_apache
        .then(|| Apache::start_with(APACHE_SETTINGS).expect("Apache Kafka is installed"));
    let (next, has_clusters) = (AtomicU64::new(seeds.start), nodes > 1);
    let failures = || {
        let own = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        Vec::from_iter(own.take_while(|it| seeds.contains(it)).filter(|seed| {
            let played =
                thread::scope(|it| it.spawn(|| play(*seed, apache.as_ref(), has_clusters)).join());
            say(&format!("history {seed} {}", if played.is_ok() { "holds" } else { "FAILS" }));
            played.is_err()
        }))
    };
    let failed = thread::scope(|scope| {
        let threads = Vec::from_iter(
            (0..AT_ONCE / if has_clusters { 3 } else { 1 }).map(|_| scope.spawn(failures)),
        );
        Vec::from_iter(
            threads.into_iter().flat_map(|it| it.join().expect("a failure ends only its history")),
        )
    });
    assert!(failed.is_empty(), "repeat these with --seed SEED --times 1: {failed:?}");
}

#[test]
#[ignore = "ci: slow"]
fn histories_of_a_second_site_hold() {
    play_all(Histories { nodes: 1, seed: 1, times: 4 }, false);
}

#[test]
#[ignore = "ci: java, nightly"]
fn histories_of_a_move_from_apache_kafka_hold() {
    play_all(Histories { nodes: 1, seed: 1, times: 3 }, true);
}

#[test]
#[ignore = "run by `cargo xtask experiment histories links`"]
fn fresh_histories_of_a_second_site_hold() {
    play_all(Histories::fresh(500), false);
}

#[test]
#[ignore = "run by `cargo xtask experiment histories kafka-links`"]
fn fresh_histories_of_a_move_hold() {
    play_all(Histories::fresh(50), true);
}
