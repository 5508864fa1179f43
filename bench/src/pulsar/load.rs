//! One load in the Pulsar protocol: produces prepared frames, then consumes, compares and acknowledges them. There is no
//! client library, so that the broker gets most of the machine.

use std::io::{BufWriter, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use bytes::{Bytes, BytesMut};
use thetis_pulsar::wire::{
    self, Ack, Command, Connect, Flow, LookupTopic, Nothing, Producer, Subscribe,
};
use thetis_records::pulsar::{Metadata, SingleMetadata, build};

use crate::content::Source;
use crate::figures::{Watch, quantile};

pub(super) const MESSAGE_BYTES: usize = 1024;

/// Messages that a producer has in flight, and that a consumer has room for.
const WINDOW: usize = 1_000;

/// How long a broker may be silent.
const PATIENCE: Duration = Duration::from_secs(60);

pub(super) struct Load {
    /// Each has a connection with a producer and a durable subscription.
    pub(super) topics: usize,
    /// Messages in each send.
    pub(super) batch: usize,
    /// Sends to each topic.
    pub(super) sends: usize,
    /// Sends a second; none for as many as possible.
    pub(super) rate: Option<usize>,
}

#[derive(Clone)]
pub(super) struct Measured {
    pub(super) produce_mb_per_s: f64,
    pub(super) consume_mb_per_s: f64,
    /// From when a send was due, so that a stall counts for every send that it delays.
    pub(super) receipt_p99_us: f64,
}

/// Bytes that are read at once.
const READ_BYTES: usize = 256 << 10;

/// Bytes of sends that are written together if none of them has to wait, as clients do it.
const WRITE_BYTES: usize = 32 << 10;

struct Connection {
    socket: TcpStream,
    arrived: BytesMut,
    room: Vec<u8>,
}

impl Connection {
    fn open(address: SocketAddr, topic: String) -> Result<Connection> {
        let socket = TcpStream::connect(address)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(PATIENCE))?;
        socket.set_write_timeout(Some(PATIENCE))?;
        let mut connection =
            Connection { socket, arrived: BytesMut::new(), room: vec![0; READ_BYTES] };
        for command in [
            Command::Connect(Connect { protocol_version: Some(21), ..Connect::default() }),
            Command::LookupTopic(LookupTopic { topic: topic.clone(), ..LookupTopic::default() }),
            Command::Subscribe(Subscribe {
                topic: topic.clone(),
                subscription: "bench".into(),
                ..Subscribe::default()
            }),
            Command::Producer(Producer { topic, ..Producer::default() }),
        ] {
            connection.tell(&command)?;
            connection.next()?;
        }
        Ok(connection)
    }

    fn tell(&mut self, command: &Command) -> Result<()> {
        Ok(self.socket.write_all(&command.frame(0))?)
    }

    fn next(&mut self) -> Result<(Command, Bytes)> {
        loop {
            let Some(frame) = wire::split(&mut self.arrived)? else {
                let count = self.socket.read(&mut self.room)?;
                ensure!(count > 0, "the broker has closed the connection");
                self.arrived.extend_from_slice(&self.room[..count]);
                continue;
            };
            match frame.command.map(|command| (command, frame.message)) {
                // Any command shows the broker that the client is there.
                None | Some((Command::Ping(Nothing {}), _)) => {}
                Some((refusal @ (Command::Error(_) | Command::SendError(_)), _)) => {
                    bail!("{refusal:?}")
                }
                Some(frame) => return Ok(frame),
            }
        }
    }
}

impl Load {
    /// Carries it on new topics whose names begin with `prefix`.
    pub(super) fn run(&self, address: SocketAddr, prefix: &str) -> Result<Measured> {
        let frames = self.frames()?;
        let open =
            |n| Connection::open(address, format!("persistent://public/default/{prefix}-{n}"));
        let mut connections = (0..self.topics).map(open).collect::<Result<Vec<_>>>()?;
        let (produce_mb_per_s, waits) =
            self.on_each(&mut connections, |it| self.produce(it, &frames))?;
        let (consume_mb_per_s, _) =
            self.on_each(&mut connections, |it| self.consume(it, &frames))?;
        Ok(Measured {
            produce_mb_per_s,
            consume_mb_per_s,
            receipt_p99_us: quantile(&waits.concat(), 0.99),
        })
    }

    /// Does `work` on all connections at once. Returns the MB a second, and the results.
    fn on_each<T: Send>(
        &self,
        connections: &mut [Connection],
        work: impl Fn(&mut Connection) -> Result<T> + Sync,
    ) -> Result<(f64, Vec<T>)> {
        let watch = Watch::default();
        let results = thread::scope(|scope| {
            let threads: Vec<_> =
                connections.iter_mut().map(|it| scope.spawn(|| work(it))).collect();
            threads
                .into_iter()
                .map(|it| it.join().expect("it does not panic"))
                .collect::<Result<_>>()
        })?;
        Ok((
            (self.topics * self.sends * self.batch * MESSAGE_BYTES) as f64 / watch.micros(),
            results,
        ))
    }

    fn frames(&self) -> Result<Vec<Vec<u8>>> {
        let mut source = Source::new(0, MESSAGE_BYTES);
        let single =
            SingleMetadata { payload_size: MESSAGE_BYTES.try_into()?, ..SingleMetadata::default() };
        let count = Some(self.batch.try_into()?);
        let frame = |sequence_id| {
            let singles = (0..self.batch)
                .map(|_| (single.clone(), Bytes::copy_from_slice(source.next_record())));
            let metadata =
                Metadata { sequence_id, num_messages_in_batch: count, ..Metadata::default() };
            let message = build(metadata, &Vec::from_iter(singles));
            let send = wire::Send { sequence_id, num_messages: count, ..wire::Send::default() };
            [Command::Send(send).frame(message.len()), message].concat()
        };
        Ok((0..self.sends as u64).map(frame).collect())
    }

    /// Returns how many microseconds each receipt took.
    fn produce(&self, connection: &mut Connection, frames: &[Vec<u8>]) -> Result<Vec<f64>> {
        let (sent, in_flight) = sync_channel(WINDOW / self.batch);
        let (mut socket, watch) = (
            BufWriter::with_capacity(WRITE_BYTES, connection.socket.try_clone()?),
            Watch::default(),
        );
        thread::scope(|scope| {
            let sender = scope.spawn(move || {
                for (n, frame) in frames.iter().enumerate() {
                    let due = self.rate.map_or(watch.elapsed(), |rate| {
                        Duration::from_secs_f64(n as f64 / rate as f64)
                    });
                    if due > watch.elapsed() {
                        socket.flush()?;
                        thread::sleep(due.saturating_sub(watch.elapsed()));
                    }
                    if sent.try_send(due).is_err() {
                        socket.flush()?;
                        sent.send(due)?;
                    }
                    socket.write_all(frame)?;
                }
                anyhow::Ok(socket.flush()?)
            });
            let mut waits = Vec::with_capacity(frames.len());
            for due in in_flight {
                ensure!(
                    matches!(connection.next()?.0, Command::SendReceipt(_)),
                    "a receipt is missing"
                );
                waits.push(watch.micros() - due.as_secs_f64() * 1e6);
            }
            sender.join().expect("it does not panic").map(|()| waits)
        })
    }

    fn consume(&self, connection: &mut Connection, frames: &[Vec<u8>]) -> Result<()> {
        let flow = Command::Flow(Flow { consumer_id: 0, permits: (WINDOW / 2).try_into()? });
        connection.tell(&flow)?;
        for frames in frames.chunks(WINDOW / 2 / self.batch) {
            connection.tell(&flow)?;
            let mut ack = Ack::default();
            for frame in frames {
                let (Command::Message(message), bytes) = connection.next()? else {
                    bail!("a message is missing")
                };
                ensure!(
                    bytes.len() > self.batch * MESSAGE_BYTES && frame.ends_with(&bytes),
                    "a message has changed"
                );
                ack.message_id.push(message.message_id);
            }
            connection.tell(&Command::Ack(ack))?;
        }
        Ok(())
    }
}
