//! `bench kafka-overhead`: what transactions, authentication and rules cost a producer, each beside the same idempotent
//! producer without them. Owns these producers; batches are made before the clock starts.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use clap::Args;
use thetis::SystemClock;
use thetis_kafka::records::{Attributes, BatchBuilder, Codec};
use thetis_kafka::wire::{
    AclCreation, AddPartitionsToTxnRequest, CreateAclsRequest, EndTxnRequest,
    InitProducerIdRequest, InitProducerIdResponse, ProduceRequest, SaslAuthenticateRequest,
    SaslHandshakeRequest, TxnTopic,
};
use thetis_types::clock::Clock as _;

use super::broker::{self, Broker};
use super::connection::Connection;
use super::load::{
    Load, PRODUCE_VERSION, RECORD_BYTES, accept, consume, create_topics, produce_request,
};
use crate::content::Source;
use crate::figures::Watch;
use crate::report::{Better, Line, Subject};

/// Arguments of `bench kafka-overhead`.
#[derive(Args, Debug)]
pub(crate) struct OverheadArgs {
    /// Print one JSON object a line.
    #[arg(long)]
    json: bool,
    /// Rounds, in each of which the sides take several turns at each load.
    #[arg(long, default_value_t = 9)]
    rounds: usize,
    /// Milliseconds after which a transaction is committed. The default is that of Kafka Streams.
    #[arg(long, default_value_t = 100)]
    commit_ms: u64,
    /// Where to write; beside this program unless given.
    #[arg(long)]
    dir: Option<PathBuf>,
}

/// A version of the older protocol for transactions, whose epoch stays, so that batches can be made beforehand.
const TRANSACTION_VERSION: i16 = 1;
const USER: &str = "bench";
const PASSWORD: &str = "no-secret";
/// What the names of all topics begin with.
const PREFIX: &str = "load-";

/// What is measured beside its absence.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Feature {
    Transactions,
    Authentication,
    Rules,
    /// Both sides are the same, which shows how far figures differ by chance.
    Nothing,
}

pub(crate) fn run(args: &OverheadArgs) -> Result<()> {
    let base = crate::base_dir(args.dir.as_deref())?;
    // Without a flush, the work for a small request is not hidden behind the device. Turns are short and many, so that
    // other work on the machine slows both sides alike.
    for (feature, durability, batch_records, in_flight, batches, turns) in [
        (Feature::Transactions, "disk", 1, 1, 1_000, 7),
        (Feature::Transactions, "disk", 16, 5, 1_500, 5),
        (Feature::Transactions, "disk", 1_000, 5, 128, 2),
        (Feature::Authentication, "os", 1, 1, 200, 50),
        (Feature::Rules, "os", 1, 1, 200, 50),
        (Feature::Nothing, "os", 1, 1, 200, 50),
    ] {
        let load = Load { connections: 1, batch_records, in_flight, batches };
        let dirs = [tempfile::tempdir_in(&base)?, tempfile::tempdir_in(&base)?];
        let features = [feature, Feature::Nothing];
        let start = |side: usize| start(dirs[side].path(), durability, features[side]);
        // One server for both sides where that can be: each journal prepares its files at other moments.
        let count = if feature == Feature::Transactions { 1 } else { 2 };
        let brokers = (0..count).map(start).collect::<Result<Vec<Broker>>>()?;
        let mut rates = [Vec::new(), Vec::new()];
        // The first turn is not counted, and the sides alternate in going first.
        for round in 0..=args.rounds * turns {
            for side in [round % 2, 1 - round % 2] {
                let mut producer =
                    Producer::open(brokers[side % count].address, features[side], round)?;
                rates[side].push(producer.measure(&load, Duration::from_millis(args.commit_ms))?);
            }
        }
        let work = format!("{feature:?}: {}", super::name(&load));
        let subject = Subject { work: &work, durability, unit: "records/s", better: Better::More };
        Line::beside(&subject, &rates[0][1..], "without", &rates[1][1..], None).print(args.json)?;
        brokers.into_iter().try_for_each(|broker| broker.process.stop())?;
    }
    Ok(())
}

fn start(dir: &Path, durability: &str, feature: Feature) -> Result<Broker> {
    let login = dir.join("login");
    std::fs::write(&login, format!("{USER}:{PASSWORD}"))?;
    let login = format!("--access-admin-file={}", login.display());
    let flags: &[&str] = match feature {
        Feature::Authentication => &["--kafka-authenticate=true", &login],
        Feature::Rules => &["--access-obey-rules=true", "--access-allow-without-rules=true"],
        Feature::Transactions | Feature::Nothing => &[],
    };
    let broker = broker::ours(dir, &[&["--durability", durability], flags].concat())?;
    if feature == Feature::Rules {
        // In the protocol's numbers: on topics with the prefix, everything is allowed.
        let rule = AclCreation {
            resource_type: 2,
            resource_name: PREFIX.to_owned(),
            resource_pattern_type: 4,
            principal: "User:ANONYMOUS".to_owned(),
            host: "*".to_owned(),
            operation: 2,
            permission_type: 3,
        };
        let made = Connection::open(broker.address)?
            .call(3, &CreateAclsRequest { creations: vec![rule] })?;
        made.results.iter().try_for_each(|result| accept(result.error_code))?;
    }
    Ok(broker)
}

/// An idempotent producer with a new topic.
struct Producer {
    client: Connection,
    topic: String,
    transactional_id: Option<String>,
    given: InitProducerIdResponse,
}

impl Producer {
    fn open(address: SocketAddr, feature: Feature, round: usize) -> Result<Producer> {
        let mut client = Connection::open(address)?;
        if feature == Feature::Authentication {
            accept(
                client.call(1, &SaslHandshakeRequest { mechanism: "PLAIN".into() })?.error_code,
            )?;
            let auth_bytes = format!("\0{USER}\0{PASSWORD}").into();
            accept(client.call(2, &SaslAuthenticateRequest { auth_bytes })?.error_code)?;
        }
        let topic = format!("{PREFIX}{feature:?}-{round}");
        create_topics(&mut client, std::slice::from_ref(&topic), 1)?;
        let transactional_id = (feature == Feature::Transactions).then(|| topic.clone());
        let request = InitProducerIdRequest {
            transactional_id: transactional_id.clone(),
            transaction_timeout_ms: 60_000,
            ..InitProducerIdRequest::default()
        };
        let given = client.call(4, &request)?;
        accept(given.error_code)?;
        Ok(Producer { client, topic, transactional_id, given })
    }

    /// Records a second. Afterwards all are read back and compared.
    fn measure(&mut self, load: &Load, commit_after: Duration) -> Result<f64> {
        let batches = self.prepare(load)?;
        let commit_after =
            if self.transactional_id.is_some() { commit_after } else { Duration::MAX };
        let (watch, mut unsent, mut parts) = (Watch::default(), &batches[..], Vec::new());
        while !unsent.is_empty() {
            self.begin()?;
            let offsets = self.send(unsent, load.in_flight, commit_after)?;
            self.commit()?;
            let (sent, rest) = unsent.split_at(offsets.len());
            parts.push((offsets[0], sent));
            unsent = rest;
        }
        let seconds = watch.elapsed().as_secs_f64();
        for (from, sent) in parts {
            consume(&mut self.client, &self.topic, sent, from)?;
        }
        Ok((load.batches * load.batch_records) as f64 / seconds)
    }

    fn prepare(&self, load: &Load) -> Result<Vec<Bytes>> {
        let (mut source, now_ms) = (Source::new(0, RECORD_BYTES), SystemClock::default().wall_ms());
        let plain = Attributes::new(Codec::None);
        let attributes =
            if self.transactional_id.is_some() { plain.transactional() } else { plain };
        let InitProducerIdResponse { producer_id, producer_epoch, .. } = self.given;
        let one = |number: usize| {
            let sequence = i32::try_from(number * load.batch_records)?;
            let mut batch =
                BatchBuilder::new(attributes).producer(producer_id, producer_epoch, sequence);
            for _ in 0..load.batch_records {
                batch.push(now_ms, None, Some(source.next_record()), &[])?;
            }
            Ok(batch.build()?)
        };
        (0..load.batches).map(one).collect()
    }

    /// Sends batches for some time, at least one, and waits for their offsets.
    fn send(&mut self, batches: &[Bytes], in_flight: usize, time: Duration) -> Result<Vec<i64>> {
        let (watch, mut sent, mut offsets) = (Watch::default(), 0, Vec::new());
        loop {
            while sent < batches.len().min(offsets.len() + in_flight)
                && (sent == 0 || watch.elapsed() < time)
            {
                let mut request = produce_request(&self.topic, batches[sent].clone());
                request.transactional_id.clone_from(&self.transactional_id);
                self.client.send(PRODUCE_VERSION, &request)?;
                sent += 1;
            }
            if offsets.len() == sent {
                return Ok(offsets);
            }
            let answer = self.client.receive::<ProduceRequest>(PRODUCE_VERSION)?;
            let mut partitions = answer.responses.iter().flat_map(|it| &it.partition_responses);
            let partition = partitions.next().context("an answer about nothing")?;
            accept(partition.error_code)?;
            offsets.push(partition.base_offset);
        }
    }

    fn begin(&mut self) -> Result<()> {
        let Some(id) = self.transactional_id.clone() else { return Ok(()) };
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: id,
            v3_and_below_producer_id: self.given.producer_id,
            v3_and_below_producer_epoch: self.given.producer_epoch,
            v3_and_below_topics: vec![TxnTopic { name: self.topic.clone(), partitions: vec![0] }],
            ..AddPartitionsToTxnRequest::default()
        };
        let topics = self.client.call(TRANSACTION_VERSION, &request)?.results_by_topic_v3_and_below;
        let mut partitions = topics.iter().flat_map(|topic| &topic.results_by_partition);
        partitions.try_for_each(|partition| accept(partition.partition_error_code))
    }

    fn commit(&mut self) -> Result<()> {
        let Some(transactional_id) = self.transactional_id.clone() else { return Ok(()) };
        let InitProducerIdResponse { producer_id, producer_epoch, .. } = self.given;
        let request =
            EndTxnRequest { transactional_id, producer_id, producer_epoch, committed: true };
        accept(self.client.call(TRANSACTION_VERSION, &request)?.error_code)
    }
}
