//! What a user of a store does: one thread that draws its next step, and tells the oracle each answer it
//! hears. What a dead process would have answered nobody hears.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thetis_stream::error::Refusal;
use thetis_stream::{Append, AppendError, Appending, ReadError, Session, Stream, StreamSpec};
use thetis_types::{Offset, StreamId, schedule, thread};

use crate::chance::{below, once_in, one_of, time_below};
use crate::crew::Rules;
use crate::node::Node;
use crate::oracle::Sent;
use crate::world::World;

/// Streams that may be there at once.
const STREAMS_MAX: usize = 8;

/// Bytes of a payload, but for its name.
const PAYLOAD_BYTES_MAX: u64 = 20_000;

pub(crate) struct Client {
    pub(crate) world: Arc<World>,
    pub(crate) node: Arc<Node>,
    /// Set when it is to end.
    pub(crate) ends: Arc<AtomicBool>,
    pub(crate) rules: Rules,
}

impl Client {
    fn hears(&self) -> bool {
        !self.node.line.is_cut()
    }

    /// Works until it is told to end.
    pub(crate) fn work(&self) {
        let mut sessions: Vec<(StreamId, Session)> = Vec::new();
        while !self.ends.load(Ordering::Relaxed) {
            thread::sleep(time_below(Duration::from_millis(20)));
            let streams = self.world.oracle.streams();
            if streams.len() < STREAMS_MAX && (streams.is_empty() || once_in(60)) {
                self.create();
                continue;
            }
            let id = one_of(&streams);
            let Some(stream) = self.node.store.get(id) else { continue };
            // What is shared is only appended to and read.
            match below(if self.rules.is_shared { 84 } else { 100 }) {
                0..50 => self.append(&stream, &sessions),
                50..80 => self.read(&stream),
                80..84 => self.follow(&stream),
                84..88 => self.trim(&stream),
                88..92 => self.set_profile(&stream),
                92..95 => self.acquire(&stream, &mut sessions),
                95..98 => self.release(&sessions),
                98 => self.delete(&stream),
                _ => self.step("recover", || drop(stream.recover_append(stream.attempt()))),
            }
        }
    }

    fn step(&self, what: &'static str, act: impl FnOnce()) {
        self.world.tally.count(what);
        act();
    }

    fn create(&self) {
        let level = one_of(self.rules.levels);
        let spec = StreamSpec {
            profile: one_of(self.rules.profiles),
            durability: Some(level),
            label: "simulated".into(),
            ..StreamSpec::default()
        };
        let created = self.node.store.create(&[spec]);
        if let (Ok(streams), true) = (created, self.hears()) {
            self.world.oracle.created(streams[0].id(), level);
            self.world.tally.count("stream created");
        }
    }

    /// Appends some entries, one by one or all at once.
    fn append(&self, stream: &Stream, sessions: &[(StreamId, Session)]) {
        let mut started: Vec<(Sent, Appending)> = Vec::new();
        // Also under a session that was replaced.
        let mine = sessions.iter().rev().find(|(id, _)| *id == stream.id());
        let session = mine.map(|(_, session)| *session).filter(|_| !once_in(8));
        for _ in 0..one_of(&[1, 1, 1, 4, 12]) {
            let attempt = stream.attempt();
            let size = (1 + u32::try_from(below(4)).expect("small"), self.bytes());
            let (sent, entry) = self.world.oracle.send(stream.id(), size, session, attempt);
            let expected = match below(10) {
                0 => Some(stream.committed_end()),
                1 => Some(Offset(below(50))),
                _ => None,
            };
            let append = Append { expected, session, attempt, ..Append::of(entry) };
            match stream.append(&append) {
                Ok(mut appending) => {
                    let is_there = expected.is_none_or(|at| at == appending.range().start);
                    assert!(is_there, "ONE-HEAD: appended at another offset than expected");
                    if once_in(2) {
                        crate::event_loop::enter();
                        appending.start();
                    }
                    started.push((sent, appending));
                }
                Err(error) => self.refused(sent, &error),
            }
        }
        if started.len() > 1 && once_in(4) {
            let (bytes, max) =
                (self.node.in_flight(), self.node.store.limits().in_flight_bytes_max);
            let bound = max.max(2 * PAYLOAD_BYTES_MAX);
            assert!(
                bytes <= bound as f64,
                "BOUNDED: {bytes} bytes are in flight, over the limit of {max}"
            );
        }
        for (sent, appending) in started {
            if once_in(30) {
                self.world.tally.count("answer not waited for");
                continue;
            }
            let range = appending.range();
            let answer = appending.wait();
            if self.hears() {
                self.world.tally.count("append");
                schedule::note(format_args!("{sent} at {range}: {:?}", answer.as_ref().err()));
                if let Ok(receipt) = &answer {
                    assert_eq!(receipt.range, range, "ONE-HEAD: committed at other offsets");
                }
                self.world.oracle.answer(sent, answer.as_ref());
            }
        }
    }

    fn bytes(&self) -> usize {
        let most = one_of(&[1, 100, 100, 3_000, PAYLOAD_BYTES_MAX]);
        usize::try_from(below(most)).expect("small")
    }

    fn refused(&self, sent: Sent, error: &AppendError) {
        if !self.hears() {
            return;
        }
        self.world.tally.count("append refused");
        schedule::note(format_args!("{sent}: {error}"));
        if let AppendError::Refused { why: Refusal::ExpectedOffset { actual, .. }, stream } = error
        {
            // A refusal is a promise, too (invariant REFUSE-DURABLE).
            self.world.oracle.told_end(*stream, *actual);
        }
        self.world.oracle.answer(sent, Err(error));
    }

    fn read(&self, stream: &Stream) {
        let end = stream.committed_end().0;
        let mut from = Offset(below(end + 2));
        for _ in 0..4 {
            match self.read_at(stream, from) {
                Some(next) => from = next,
                None => break,
            }
        }
    }

    /// Reads once; where to go on, unless that is the end.
    fn read_at(&self, stream: &Stream, from: Offset) -> Option<Offset> {
        let oracle = &self.world.oracle;
        // The other half reads as the server's own work does, and must find all that is committed.
        let is_consumer = from.0.is_multiple_of(2);
        let before = match (self.rules.is_shared, is_consumer) {
            (true, _) => (0, 0),
            (false, true) => oracle.before_consuming(stream.id()),
            (false, false) => oracle.before_read(stream.id()),
        };
        let read = if is_consumer { Stream::read } else { Stream::scan };
        let read = read(stream, from, one_of(&[1, 1_000, 50_000]));
        if !self.hears() {
            return None;
        }
        self.world.tally.count("read");
        match read {
            Ok(read) => {
                let next = oracle.read(stream.id(), from, before, &read);
                if let Some(end) = next.filter(|_| is_consumer) {
                    oracle.consumed(stream.id(), end);
                }
                next
            }
            Err(error) => {
                let is_away = matches!(error, ReadError::Io { .. });
                let may_fail = is_away || !oracle.must_exist(stream.id());
                assert!(may_fail, "SAME-VIEW: {} at {from}: {error}", stream.id());
                self.world.tally.count("read failed");
                None
            }
        }
    }

    /// Waits for more, as a reader does at the end.
    fn follow(&self, stream: &Stream) {
        let at = stream.committed_end();
        let end = stream.block_beyond(at, Some(time_below(Duration::from_secs(1))));
        if self.hears() {
            self.world.oracle.told_end(stream.id(), end);
        }
    }

    fn trim(&self, stream: &Stream) {
        let at = Offset(below(stream.committed_end().0 + 1));
        self.world.oracle.ask_trim(stream.id(), at);
        if let (Ok(trim), true) = (stream.trim(at), self.hears()) {
            self.world.tally.count("trim");
            self.world.oracle.trimmed(stream.id(), trim);
        }
    }

    fn set_profile(&self, stream: &Stream) {
        if stream.set_profile(one_of(self.rules.profiles)).is_ok() {
            self.world.tally.count("profile changed");
        }
    }

    fn acquire(&self, stream: &Stream, sessions: &mut Vec<(StreamId, Session)>) {
        if let (Ok(session), true) = (stream.sessions().acquire(Duration::MAX), self.hears()) {
            self.world.tally.count("session");
            self.world.oracle.acquired(stream.id(), session);
            sessions.push((stream.id(), session));
        }
    }

    fn release(&self, sessions: &[(StreamId, Session)]) {
        let Some((id, session)) = sessions.last() else { return };
        if let Some(stream) = self.node.store.get(*id) {
            self.world.oracle.release(*id, *session);
            let _ = stream.sessions().release(*session);
        }
    }

    fn delete(&self, stream: &Stream) {
        self.world.oracle.ask_delete(stream.id());
        if self.node.store.delete(stream.id()).is_ok() && self.hears() {
            self.world.tally.count("stream deleted");
            self.world.oracle.deleted(stream.id());
        }
    }
}
