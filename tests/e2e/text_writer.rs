//! A client of the text protocol that writes while nodes are lost, and then checks that nothing acknowledged is missing.
#![expect(clippy::disallowed_methods, reason = "what is measured is time")]

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use thetis_e2e::say;
use thetis_e2e::seed::unique;
use thetis_e2e::wait::eventually;
use thetis_text::client::Client;
use thetis_text::command::From;
use thetis_types::{ErrorKind, Offset};

/// A shorter pause is no loss of a node.
const PAUSE_MIN_MS: u64 = 1_000;
/// How long a text client waits for an answer before it asks another node.
const ANSWER_WAIT: Duration = Duration::from_secs(2);

/// Its pause between two records, so that those of an hour can be checked in minutes.
const PUT_EVERY: Duration = Duration::from_millis(5);

/// Writes numbers to a text topic, through whatever node answers. A number is sent once.
pub(crate) struct TextWriter {
    topic: String,
    acknowledged: Vec<u64>,
    pub(crate) pauses_ms: Vec<u64>,
}

fn connect(addresses: &[String], turn: usize) -> Option<Client> {
    let (host, port) = addresses[turn % addresses.len()].rsplit_once(':')?;
    let client = Client::connect_within(host, port.parse().ok()?, None, ANSWER_WAIT);
    client.inspect_err(|_| thread::sleep(Duration::from_millis(20))).ok()
}

impl TextWriter {
    /// Writes to a new topic with these options of REGISTER until it is over.
    pub(crate) fn run(addresses: &[String], options: &str, is_over: &AtomicBool) -> TextWriter {
        TextWriter::run_paced(addresses, options, PUT_EVERY, is_over)
    }

    /// The same with another pause between two records.
    pub(crate) fn run_paced(
        addresses: &[String],
        options: &str,
        pause: Duration,
        is_over: &AtomicBool,
    ) -> TextWriter {
        let topic = unique("lines");
        let mut writer = TextWriter { topic, acknowledged: Vec::new(), pauses_ms: Vec::new() };
        let mut client = connect(addresses, 0);
        let register = format!("REGISTER {} {options}", writer.topic);
        let made = client.as_mut().expect("all nodes are there").ask(register.as_bytes());
        assert_eq!(made.expect("it is made"), "OK");
        let (mut turn, mut number, mut last) = (0, 0, Instant::now());
        while !is_over.load(Ordering::Relaxed) {
            thread::sleep(pause);
            number += 1;
            let put = client.as_mut().map(|client| client.put(&writer.topic, &number.to_string()));
            if !matches!(put, Some(Ok(()))) {
                turn += 1;
                client = connect(addresses, turn);
                continue;
            }
            writer.acknowledged.push(number);
            let pause_ms = u64::try_from(last.elapsed().as_millis()).expect("it is short");
            writer.pauses_ms.extend((pause_ms >= PAUSE_MIN_MS).then_some(pause_ms));
            last = Instant::now();
        }
        writer
    }

    /// Reads the topic through one node: what was acknowledged is there once and in order. What was not may be there, too,
    /// and later than what was sent after it: a node that was stopped goes on with the requests that it had.
    pub(crate) fn check(&self, address: &str) {
        let mut client = connect(&[address.to_owned()], 0).expect("the node is there");
        client.set_wait(None).expect("the connection is new");
        let mut found: Vec<u64> = Vec::new();
        // Its node may be handing it over.
        let mut next = |at: usize| {
            let from = From::At(Offset(at as u64));
            eventually("the topic is served", || {
                match client.read(&self.topic, &from, Duration::ZERO) {
                    Err(error) if error.kind() == ErrorKind::Unavailable => None,
                    read => Some(read.expect("it can be read")),
                }
            })
        };
        while let Some(records) = next(found.len()) {
            let numbers =
                records.values.iter().map(|it| String::from_utf8_lossy(it).parse::<u64>());
            found.extend(numbers.map(|number| number.expect("only numbers were written")));
        }
        let all = found.len();
        found.retain(|number| self.acknowledged.binary_search(number).is_ok());
        let wrong = found.iter().zip(&self.acknowledged).find(|(found, sent)| found != sent);
        assert_eq!((wrong, found.len()), (None, self.acknowledged.len()), "{}", self.topic);
        say(&format!("  text: {} records acknowledged, {} found", self.acknowledged.len(), all));
    }
}
