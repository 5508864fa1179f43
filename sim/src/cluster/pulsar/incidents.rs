//! Failures that need steps in one exact order, which random histories seldom give.

use std::sync::Arc;

use thetis_catalog::places_key;
use thetis_meta::Key;
use thetis_pulsar::wire::SubscriptionType;
use thetis_types::thread;

use super::consumer::Consumer;
use super::producer::Producer;
use super::transactions::Processor;
use super::{COMPACTED, Clients, DAY_MS, KEPT, SEEKING, SINGLE, TOPIC, TRIMMED, TopicSettings};
use crate::cluster::applications::retry;
use crate::cluster::machine::End;
use crate::cluster::metadata::Access;
use crate::cluster::scenarios::{A, B, SECOND, Scenario};
use crate::cluster::site::Site;

/// As sim/README.md lists them.
pub const PULSAR_INCIDENTS: [Scenario; 6] = [
    Scenario {
        rule: "all messages of a producer are trimmed before a restart",
        fault: "deduplication: nothing is saved before a removal",
        steps: |site| all_messages_are_removed(site, TRIMMED),
    },
    Scenario {
        rule: "all messages of a producer are compacted before a restart",
        fault: "deduplication: nothing is saved before a removal",
        steps: |site| all_messages_are_removed(site, COMPACTED),
    },
    Scenario {
        rule: "a full disk refuses a new subscription, and its consumer tries again",
        fault: "cursors: a refused one is not written again",
        steps: a_subscription_is_refused,
    },
    Scenario {
        rule: "a full disk refuses a seek, and its consumer goes on",
        fault: "cursors: a refused one is not written again",
        steps: a_seek_is_refused,
    },
    Scenario {
        rule: "metadata fails after a commit, and the subscription is set back",
        fault: "pulsar transactions: a seek leaves old acknowledgements",
        steps: a_commit_is_not_cleaned_up,
    },
    Scenario {
        rule: "a clock that is behind is corrected while delayed messages wait",
        fault: "delayed delivery: the clock is read once",
        steps: a_clock_is_corrected,
    },
];

fn send_some(clients: &Clients, producer: &mut Producer) {
    (0..5).for_each(|_| producer.add(clients, None));
    retry("send", || producer.flush(clients));
}

fn all_messages_are_removed(site: &mut Site, settings: TopicSettings) {
    let clients = Clients::new(site, settings, 1, Vec::new());
    let (mut first, mut second) = (Producer::new("first"), Producer::new("second"));
    send_some(&clients, &mut first);
    send_some(&clients, &mut second);
    thread::sleep(3 * SECOND);
    site.end(A, End::PowerCut);
    site.start(A);
    send_some(&clients, &mut first);
}

/// One node with some messages, and a consumer that has not subscribed yet.
fn set_up(site: &mut Site) -> (Arc<Clients>, Consumer) {
    let clients = Clients::new(site, KEPT, 1, vec![SEEKING]);
    send_some(&clients, &mut Producer::new("first"));
    (clients, Consumer::new(SEEKING, SubscriptionType::Exclusive))
}

fn await_messages(clients: &Clients, consumer: &mut Consumer) {
    retry("get messages", || consumer.receive(clients).filter(|it| !it.is_empty()));
}

/// The disk has room again, and the consumer gets a receipt.
fn go_on(site: &mut Site, clients: &Clients, mut consumer: Consumer) {
    site.heal();
    retry("acknowledge", || consumer.acknowledge_all(clients));
    restart(site, clients);
}

fn restart(site: &mut Site, clients: &Clients) {
    site.end(A, End::Kill);
    clients.finish_and_check(site);
}

fn a_subscription_is_refused(site: &mut Site) {
    let (clients, mut consumer) = set_up(site);
    // Another one, so that the log of cursors exists.
    await_messages(&clients, &mut Consumer::new("other", SubscriptionType::Exclusive));
    site.fill_disk();
    assert!(consumer.receive(&clients).is_none(), "a full disk takes a subscription");
    go_on(site, &clients, consumer);
}

fn a_seek_is_refused(site: &mut Site) {
    let (clients, mut consumer) = set_up(site);
    await_messages(&clients, &mut consumer);
    site.fill_disk();
    assert!(consumer.seek(&clients, 0).is_none(), "a full disk takes a seek");
    go_on(site, &clients, consumer);
}

fn a_clock_is_corrected(site: &mut Site) {
    let clients = Clients::new(site, KEPT, 1, vec![SINGLE]);
    let mut producer = Producer::new("first");
    // About a quarter of them are delayed.
    (0..50).for_each(|_| producer.add(&clients, None));
    retry("send", || producer.flush(&clients));
    clients.time.set_wall(-DAY_MS);
    let mut consumer = Consumer::new(SINGLE, SubscriptionType::Shared);
    await_messages(&clients, &mut consumer);
    thread::sleep(5 * SECOND);
    clients.time.set_wall(DAY_MS);
    thread::sleep(6 * SECOND);
    let received = consumer.receive(&clients).expect("nothing fails");
    let missing = &clients.ledger().backlog(SINGLE) - &received;
    assert!(missing.is_empty(), "the delayed messages {missing:?} do not come");
}

fn a_commit_is_not_cleaned_up(site: &mut Site) {
    let (clients, mut consumer) = set_up(site);
    await_messages(&clients, &mut consumer);
    let mut processor = Processor::new(consumer, false);
    let transaction = retry("begin", || processor.begin(&clients));
    processor.work(&clients, transaction).expect("nothing fails yet");
    site.access(A, Access::Late(Key::of("pulsar").word("acks")));
    assert!(processor.commit(&clients, transaction), "the commit is refused");
    thread::sleep(SECOND);
    site.access(A, Access::Open);
    processor.consumer.seek(&clients, usize::MAX).expect("nothing fails any more");
    restart(site, &clients);
}

pub(in crate::cluster) fn acknowledge_during_a_move(site: &mut Site) {
    let clients = Clients::new(site, KEPT, 2, vec![SEEKING]);
    send_some(&clients, &mut Producer::new("first"));
    let mut consumer = Consumer::new(SEEKING, SubscriptionType::Exclusive);
    await_messages(&clients, &mut consumer);
    site.access(A, Access::Held(places_key()));
    site.move_topic(TOPIC, (A, B), false);
    consumer.acknowledge_all(&clients);
    drop(consumer);
    site.access(A, Access::Open);
    site.partition(B, TOPIC);
    clients.finish_and_check(site);
}
