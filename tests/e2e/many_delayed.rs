//! An experiment: millions of delayed messages on one Shared subscription, due in random order. Checks the memory that they add
//! to that of storing them, and that other messages pass them. Reports how long those take, also after a restart,
//! and how fast the delayed ones come.

#![expect(clippy::disallowed_methods, reason = "what is measured is time")]

use std::io::{BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Buf as _;
use thetis_e2e::builder::Listener::Pulsar;
use thetis_e2e::say;
use thetis_e2e::seed::Dice;
use thetis_e2e::server::{Server, Stop};

use crate::experiment::option;
use crate::soak::memory_bytes;

const MIB: f64 = (1 << 20) as f64;
const MEMORY_MIB_MAX: f64 = 200.0;
const TIMEOUT: Duration = Duration::from_secs(300);
/// Messages that are sent or acknowledged at a time.
const WINDOW: u64 = 1_000;
/// Time allowed for each message until the first one is due. Writing and the restart have to fit into it.
const LEAD: Duration = Duration::from_micros(30);
const LEAD_MIN: Duration = Duration::from_secs(90);
/// The messages fall due within so many milliseconds.
const SPREAD_MS: u64 = 10_000;

/// Types of commands.
const CONNECT: u64 = 2;
const SUBSCRIBE: u64 = 4;
const PRODUCER: u64 = 5;
const SEND: u64 = 6;
const RECEIPT: u64 = 7;
const MESSAGE: u64 = 9;
const ACK: u64 = 10;
const FLOW: u64 = 11;
const PING: u64 = 18;
const PONG: u64 = 19;

#[test]
#[ignore = "takes minutes: cargo xtask experiment many-delayed"]
fn millions_wait_in_little_memory_and_delay_no_other() {
    let count: u32 = option("times").unwrap_or(5_000_000);
    let start = || Server::builder().listen(&[Pulsar]).start();
    // The journal's buffers and indexes take most of the memory, whether messages are delayed or not.
    let control = start();
    let stored = write(&control, &mut Client::producer(control.pulsar()), count, now_ms(), || ());
    report(&format!("{count} are stored without a subscription"), stored);
    drop(control);

    let mut server = start();
    let address = server.pulsar().to_owned();
    let first_due_ms = now_ms() + u64::try_from((LEAD_MIN + LEAD * count).as_millis()).unwrap();
    let (mut consumer, mut producer) = (Client::consumer(&address), Client::producer(&address));
    // The consumer reads no pings meanwhile.
    let peak = write(&server, &mut producer, count, first_due_ms, || consumer.tell(PONG, &[]));
    let wait = pass(&mut producer, &mut consumer);
    report(&format!("{count} are delayed; another message takes {wait:.1?}"), peak);

    server.restart(Stop::Kill);
    let (mut consumer, mut producer) = (Client::consumer(&address), Client::producer(&address));
    let wait = pass(&mut producer, &mut consumer);
    let restarted = memory_bytes(server.process());
    report(&format!("after a kill it takes {wait:.1?}"), restarted);

    let draining = drain(&mut consumer, count.into(), &server);
    let seconds = (now_ms() - first_due_ms) as f64 / 1_000.0;
    report(&format!("all have come {seconds:.1} s after the first was due"), draining);
    let added = peak.max(restarted) - stored;
    assert!(added / MIB < MEMORY_MIB_MAX, "waiting messages take too much memory");
}

/// Sends messages that fall due from a time on, and calls `between` now and then. Returns the most memory that the server had.
fn write(
    server: &Server,
    producer: &mut Client,
    count: u32,
    first_due_ms: u64,
    mut between: impl FnMut(),
) -> f64 {
    let (mut dice, mut peak) = (Dice::new(1), 0.0_f64);
    for start in (0..u64::from(count)).step_by(usize::try_from(WINDOW).unwrap()) {
        let window = start..(start + WINDOW).min(count.into());
        producer.send(window.map(|_| first_due_ms + dice.next_u64() % SPREAD_MS));
        between();
        peak = peak.max(memory_bytes(server.process()));
    }
    peak
}

fn report(what: &str, bytes: f64) {
    say(&format!("{what}; the server has {:.0} MiB", bytes / MIB));
}

/// How long a message without a delay takes to the consumer.
fn pass(producer: &mut Client, consumer: &mut Client) -> Duration {
    let start = Instant::now();
    producer.send([0].into_iter());
    // It is not acknowledged, so the one from before the kill comes again.
    loop {
        let (entry, due_ms) = consumer.receive();
        assert_eq!(due_ms, 0, "the machine is too slow: delayed messages are due already");
        if entry == entry_of(&producer.last_id) {
            return start.elapsed();
        }
    }
}

/// Receives and acknowledges each delayed message once. Returns the most memory that the server had.
fn drain(consumer: &mut Client, count: u64, server: &Server) -> f64 {
    let mut is_seen = vec![false; usize::try_from(count).unwrap()];
    let (mut acks, mut peak) = (Vec::new(), 0.0_f64);
    for number in 1..=count {
        let (entry, due_ms) = consumer.receive();
        assert!(due_ms <= now_ms(), "{entry} comes early");
        let seen = &mut is_seen[usize::try_from(entry).unwrap()];
        assert!(!std::mem::replace(seen, true), "{entry} comes twice");
        acks.extend(field(3, &consumer.last_id));
        if number % WINDOW == 0 || number == count {
            consumer.tell(ACK, &[numbers(&[(1, 1), (2, 0)]), std::mem::take(&mut acks)].concat());
            consumer.tell(FLOW, &numbers(&[(1, 1), (2, WINDOW)]));
            peak = peak.max(memory_bytes(server.process()));
        }
    }
    peak
}

fn now_ms() -> u64 {
    u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap()
}

/// A connection with one producer or consumer. A client library would be too slow.
struct Client {
    socket: BufReader<TcpStream>,
    /// The id of the message that was sent or received last.
    last_id: Vec<u8>,
}

impl Client {
    fn open(address: &str, kind: u64, fields: &[u8]) -> Client {
        let socket = TcpStream::connect(address).expect("the server listens");
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.set_nodelay(true).unwrap();
        let mut client = Client { socket: BufReader::new(socket), last_id: Vec::new() };
        client.tell(CONNECT, &[field(1, b"test"), numbers(&[(4, 21)])].concat());
        client.next();
        client.tell(kind, &[&field(1, b"delayed"), fields].concat());
        client.next();
        client
    }

    fn producer(address: &str) -> Client {
        Client::open(address, PRODUCER, &numbers(&[(2, 1), (3, 1)]))
    }

    fn consumer(address: &str) -> Client {
        let shared = [field(2, b"s"), numbers(&[(3, 1), (4, 1), (5, 1)])].concat();
        let mut client = Client::open(address, SUBSCRIBE, &shared);
        client.tell(FLOW, &numbers(&[(1, 1), (2, 4 * WINDOW)]));
        client
    }

    fn tell(&mut self, kind: u64, fields: &[u8]) {
        self.socket.get_mut().write_all(&frame(kind, fields, &[])).unwrap();
    }

    /// Sends a message for each time, and waits for the receipts. Its value is that time.
    fn send(&mut self, dues_ms: impl Iterator<Item = u64>) {
        let message = |due_ms: u64| {
            let metadata = [field(1, b"p"), numbers(&[(2, 0), (3, now_ms()), (19, due_ms)])];
            let message = [sized(&metadata.concat()), due_ms.to_be_bytes().to_vec()].concat();
            frame(SEND, &numbers(&[(1, 1), (2, 0)]), &message)
        };
        let frames: Vec<_> = dues_ms.map(message).collect();
        self.socket.get_mut().write_all(&frames.concat()).unwrap();
        for _ in frames {
            let (kind, fields, _) = self.next();
            assert_eq!(kind, RECEIPT);
            self.last_id = value_of(&fields, 3).1.to_vec();
        }
    }

    /// The entry id of the next message, and when it was due.
    fn receive(&mut self) -> (u64, u64) {
        let (kind, fields, message) = self.next();
        assert_eq!(kind, MESSAGE);
        self.last_id = value_of(&fields, 2).1.to_vec();
        (entry_of(&self.last_id), u64::from_be_bytes(*message.last_chunk().unwrap()))
    }

    /// The type, the fields and the message of the next frame that is no ping.
    fn next(&mut self) -> (u64, Vec<u8>, Vec<u8>) {
        loop {
            let mut length = [0; 4];
            self.socket.read_exact(&mut length).unwrap();
            let mut bytes = vec![0; u32::from_be_bytes(length) as usize];
            self.socket.read_exact(&mut bytes).unwrap();
            let (command, message) = bytes[4..].split_at((&bytes[..]).get_u32() as usize);
            match value_of(command, 1).0 {
                PING => self.tell(PONG, &[]),
                kind => return (kind, value_of(command, kind).1.to_vec(), message.to_vec()),
            }
        }
    }
}

fn frame(kind: u64, fields: &[u8], message: &[u8]) -> Vec<u8> {
    let command = [numbers(&[(1, kind)]), field(kind, fields)].concat();
    sized(&[&sized(&command), message].concat())
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap().to_be_bytes(), bytes].concat()
}

/// Protobuf fields, from their tags and values.
fn numbers(fields: &[(u64, u64)]) -> Vec<u8> {
    fields.iter().flat_map(|(tag, value)| [varint(tag << 3), varint(*value)]).flatten().collect()
}

fn field(tag: u64, bytes: &[u8]) -> Vec<u8> {
    [&varint((tag << 3) | 2), &varint(bytes.len() as u64), bytes].concat()
}

fn varint(number: u64) -> Vec<u8> {
    let low = number.to_le_bytes()[0] & 0x7f;
    if number < 0x80 { vec![low] } else { [vec![low | 0x80], varint(number >> 7)].concat() }
}

fn take_varint(bytes: &mut &[u8]) -> u64 {
    let byte = u64::from(bytes.get_u8());
    if byte < 0x80 { byte } else { (byte & 0x7f) | (take_varint(bytes) << 7) }
}

/// The number in a protobuf field, and the bytes if that is their length.
fn value_of(mut fields: &[u8], tag: u64) -> (u64, &[u8]) {
    loop {
        let (key, number) = (take_varint(&mut fields), take_varint(&mut fields));
        let length = if key & 7 == 2 { usize::try_from(number).unwrap() } else { 0 };
        if key >> 3 == tag {
            return (number, &fields[..length]);
        }
        fields.advance(length);
    }
}

fn entry_of(id: &[u8]) -> u64 {
    value_of(id, 2).0
}
