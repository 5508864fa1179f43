//! As much of a Pulsar client as the demo needs: a connection with one producer or one consumer of one partition. It
//! retries nothing; after an error the caller connects again.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use thetis_pulsar::wire::{self, Command, SubscriptionType};
use thetis_records::pulsar::{KeyValue, Metadata, SingleMetadata, build, metadata_of};

/// How long a node may be silent. It pings more often than that.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const PROTOCOL_VERSION: i32 = 19;
/// Messages that a consumer takes ahead.
const PERMITS: u32 = 100;
/// The `initial_position` of a subscription that begins with the oldest message.
const EARLIEST: i32 = 1;

/// A connection to the node that leads a partition. Its producer or consumer, and each request, have the id 0.
pub(super) struct Connection {
    socket: TcpStream,
    received: BytesMut,
    name: String,
    topic: String,
    sequence_id: u64,
}

impl Connection {
    /// Looks the partition up at the first of `nodes` that accepts, and connects to its leader.
    pub(super) fn open(
        nodes: &[SocketAddr],
        name: &str,
        (topic, partition): (&str, usize),
    ) -> io::Result<Connection> {
        let topic = format!("persistent://public/default/{topic}-partition-{partition}");
        let mut any = Connection::greet(TcpStream::connect(nodes)?, name, &topic)?;
        let lookup = wire::LookupTopic { topic: topic.clone(), ..Default::default() };
        let url = match any.ask(&Command::LookupTopic(lookup), &[])? {
            Command::LookupTopicResponse(found) => found.broker_service_url,
            _ => None,
        };
        let url = url.ok_or_else(|| io::Error::other(format!("{topic} has no leader")))?;
        let leader = TcpStream::connect(url.trim_start_matches(thetis_pulsar::PLAIN))?;
        Connection::greet(leader, name, &topic)
    }

    fn greet(socket: TcpStream, name: &str, topic: &str) -> io::Result<Connection> {
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(SILENCE_MAX))?;
        let connect = wire::Connect {
            client_version: name.to_owned(),
            protocol_version: Some(PROTOCOL_VERSION),
            ..Default::default()
        };
        let (name, topic) = (name.to_owned(), topic.to_owned());
        let mut connection =
            Connection { socket, received: BytesMut::new(), name, topic, sequence_id: 0 };
        connection.ask(&Command::Connect(connect), &[])?;
        Ok(connection)
    }

    /// Creates the producer.
    pub(super) fn producing(mut self) -> io::Result<Connection> {
        let (topic, producer_name) = (self.topic.clone(), Some(self.name.clone()));
        let producer = wire::Producer { topic, producer_name, ..Default::default() };
        self.ask(&Command::Producer(Box::new(producer)), &[])?;
        Ok(self)
    }

    /// Sends a message, and waits for its receipt.
    pub(super) fn send(
        &mut self,
        key: String,
        value: Bytes,
        property: KeyValue,
        now_ms: i64,
    ) -> io::Result<()> {
        self.sequence_id += 1;
        let metadata = Metadata {
            producer_name: self.name.clone(),
            sequence_id: self.sequence_id,
            publish_time: now_ms.unsigned_abs(),
            partition_key: Some(key.clone()),
            num_messages_in_batch: Some(1),
            ..Metadata::default()
        };
        let single = SingleMetadata {
            properties: vec![property],
            partition_key: Some(key),
            payload_size: value.len().try_into().map_err(io::Error::other)?,
            ..SingleMetadata::default()
        };
        let send = wire::Send { sequence_id: self.sequence_id, ..Default::default() };
        self.ask(&Command::Send(send), &build(metadata, &[(single, value)])).map(drop)
    }

    /// Creates the consumer.
    pub(super) fn subscribed(mut self, subscription: &str) -> io::Result<Connection> {
        let subscribe = wire::Subscribe {
            topic: self.topic.clone(),
            subscription: subscription.to_owned(),
            sub_type: SubscriptionType::Shared.into(),
            consumer_name: Some(self.name.clone()),
            initial_position: Some(EARLIEST),
            ..Default::default()
        };
        self.ask(&Command::Subscribe(Box::new(subscribe)), &[])?;
        self.permit(PERMITS)?;
        Ok(self)
    }

    /// Waits for the next batch of messages, and acknowledges it.
    pub(super) fn consume(&mut self) -> io::Result<()> {
        let (Command::Message(message), content) = self.read()? else { return Ok(()) };
        let ack = wire::Ack { message_id: vec![message.message_id], ..Default::default() };
        self.write(&Command::Ack(ack), &[])?;
        self.permit(metadata_of(&content).map_err(io::Error::other)?.count())
    }

    fn permit(&mut self, permits: u32) -> io::Result<()> {
        self.write(&Command::Flow(wire::Flow { consumer_id: 0, permits }), &[])
    }

    fn ask(&mut self, command: &Command, message: &[u8]) -> io::Result<Command> {
        self.write(command, message)?;
        Ok(self.read()?.0)
    }

    fn write(&mut self, command: &Command, message: &[u8]) -> io::Result<()> {
        self.socket.write_all(&[&command.frame(message.len())[..], message].concat())
    }

    /// The next command other than a ping, with its message. Refusals are errors.
    fn read(&mut self) -> io::Result<(Command, Bytes)> {
        loop {
            let Some(frame) = wire::split(&mut self.received).map_err(io::Error::other)? else {
                let mut chunk = [0; 8 << 10];
                match self.socket.read(&mut chunk)? {
                    0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                    count => self.received.extend_from_slice(&chunk[..count]),
                }
                continue;
            };
            match frame.command {
                Some(Command::Ping(nothing)) => self.write(&Command::Pong(nothing), &[])?,
                Some(Command::Error(error)) => return Err(io::Error::other(error.message)),
                Some(Command::SendError(error)) => return Err(io::Error::other(error.message)),
                Some(Command::CloseProducer(_) | Command::CloseConsumer(_)) => {
                    return Err(io::Error::other(format!("the node has closed {}", self.topic)));
                }
                Some(command) => return Ok((command, frame.message)),
                None => {}
            }
        }
    }
}
