//! The leader's end of the relay between zones (docs/design/relay.md). A connection stands for one connection of a client at
//! the other node, which has checked its rights and counts its quotas. It carries either fetches or produce requests.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use thetis_net::window::REQUESTS_MAX;
use thetis_net::{Connection, told_to_stop};
use tokio::io::{ReadHalf, WriteHalf};
use tokio::sync::{Notify, mpsc, watch};

use crate::api::produce::{self, PlacedProduce};
use crate::broker::Broker;
use crate::fetch::{self, Fetcher, Reader};
use crate::relay::{self, FETCH_VERSION, Frame, Frames, Kind, StagedProduce, from_wire};
use crate::wire::{ErrorCode, ProduceRequest, ProduceResponse, Response};
use crate::zones::staging::Section;

/// How long a connection may be silent.
const IDLE_MAX: Duration = Duration::from_secs(600);

/// The requests of one connection.
struct Requests {
    frames: Frames<ReadHalf<Connection>>,
    stop: watch::Receiver<bool>,
}

impl Requests {
    /// `None` when no more will be taken. Cancel safe.
    async fn next(&mut self) -> Option<Frame> {
        tokio::select! {
            biased;
            () = told_to_stop(&mut self.stop) => None,
            frame = tokio::time::timeout(IDLE_MAX, self.frames.next()) => frame.ok()?.ok(),
        }
    }
}

/// Serves one connection until either side ends it or `stop` becomes true.
pub(crate) async fn serve(
    broker: Arc<Broker>,
    connection: Connection,
    stop: watch::Receiver<bool>,
) -> io::Result<()> {
    let (reader, writer) = tokio::io::split(connection);
    let mut requests = Requests { frames: Frames::new(reader), stop };
    match requests.next().await {
        Some(first) if first.kind == Kind::Produce => {
            produces(&broker, first, requests, writer).await
        }
        Some(first) => fetches(&broker.fetcher, first, requests, writer).await,
        None => Ok(()),
    }
}

/// The fetch session of a connection, which ends with it.
struct FetchSession<'a> {
    fetcher: &'a Fetcher,
    id: i32,
}

impl Drop for FetchSession<'_> {
    fn drop(&mut self) {
        self.fetcher.end_session(self.id);
    }
}

async fn fetches(
    fetcher: &Fetcher,
    first: Frame,
    mut requests: Requests,
    mut writer: WriteHalf<Connection>,
) -> io::Result<()> {
    let consumer = fetch::Consumer::default();
    let mut session = FetchSession { fetcher, id: 0 };
    let mut next = Some(first);
    while let Some(frame) = next {
        // A wake that has crossed the response is ignored.
        if frame.kind != Kind::Wake {
            let (request, woken) = (frame.decode(Kind::Fetch)?, Notify::new());
            let reader = Reader::Node { woken: &woken };
            let mut fetch =
                Box::pin(fetcher.fetch(request, FETCH_VERSION, &consumer, usize::MAX, reader));
            let (response, _memory) = tokio::select! {
                biased;
                done = &mut fetch => done,
                _wake_or_end = requests.next() => {
                    woken.notify_one();
                    fetch.await
                }
            };
            session.id = response.session_id;
            relay::send(&mut writer, Kind::Fetch, FETCH_VERSION, &response).await?;
        }
        next = requests.next().await;
    }
    Ok(())
}

/// Reads the objects of later requests while earlier ones commit. Batches are placed, and answered, in order.
async fn produces(
    broker: &Arc<Broker>,
    first: Frame,
    mut requests: Requests,
    mut writer: WriteHalf<Connection>,
) -> io::Result<()> {
    let stager = broker.zones.stager.as_ref();
    let stager = stager.ok_or_else(|| io::Error::other("this node has no objects.url"))?;
    // The other node limits the bytes that its client has in flight.
    let (arrived, mut to_place) = mpsc::channel(REQUESTS_MAX);
    let (placed, mut to_answer) = mpsc::channel(REQUESTS_MAX);
    let read = async move {
        let mut next = Some(first);
        while let Some(frame) = next {
            let version = frame.version;
            let message: StagedProduce = frame.decode(Kind::Produce)?;
            let shares = super::produce::shares(broker, &message, version);
            let section = stager.read(&message.place, shares).await;
            let _ = arrived.send((version, message, section)).await;
            next = requests.next().await;
        }
        Ok(())
    };
    let place = async move {
        while let Some((version, message, section)) = to_place.recv().await {
            let outcome = place_staged(broker, message, section, version).await;
            let _ = placed.send((version, outcome)).await;
        }
        Ok(())
    };
    let answer = async move {
        while let Some((version, outcome)) = to_answer.recv().await {
            let response = match outcome {
                Ok(placed) => response_to(placed).await?,
                Err(refusal) => refusal,
            };
            relay::send(&mut writer, Kind::Produce, version, &response).await?;
        }
        io::Result::Ok(())
    };
    tokio::try_join!(read, place, answer).map(|((), (), ())| ())
}

/// Hands the batches of a request to their streams, or refuses all if they cannot be read.
async fn place_staged(
    broker: &Arc<Broker>,
    StagedProduce { mut request, lengths, place }: StagedProduce,
    section: Arc<Section>,
    version: i16,
) -> Result<PlacedProduce, ProduceResponse> {
    let batches = section.batches(&place).await;
    if batches.and_then(|batches| fill(&mut request, &lengths, batches)).is_none() {
        let why = "the leader could not read the batch from the object store";
        let responses = produce::refuse(request.topic_data, ErrorCode::KafkaStorageError, why);
        return Err(ProduceResponse { responses, ..ProduceResponse::default() });
    }
    let mut placed = produce::place(broker, request, version).await;
    placed.start();
    Ok(placed)
}

/// Gives each partition its records; `None` if the lengths do not fit.
fn fill(request: &mut ProduceRequest, lengths: &[i32], mut batches: bytes::Bytes) -> Option<()> {
    let mut lengths = lengths.iter().copied().map(from_wire);
    for partition in request.topic_data.iter_mut().flat_map(|topic| &mut topic.partition_data) {
        let length = lengths.next().filter(|length| *length <= batches.len())?;
        partition.records = Some(batches.split_to(length));
    }
    Some(())
}

async fn response_to(placed: PlacedProduce) -> io::Result<ProduceResponse> {
    match placed.reply().await.ok().flatten().map(|reply| reply.response) {
        Some(Response::Produce(response)) => Ok(response),
        _ => Err(io::Error::other("a relayed request has acks=0")),
    }
}
