//! `bench engines`: the profiles on BookKeeper and on objects side by side, with three real bookies, metadata in etcd and
//! an S3 server. Every turn is a node of its own. The first round warms up the bookies and does not count.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use thetis_e2e::bookies::{Bookies, Setup};
use thetis_e2e::etcd::Etcd;
use thetis_e2e::s3::{CREDENTIALS, S3Server};
use thetis_types::{Home, Profile};

use crate::kafka::load::{Load, Measured};
use crate::kafka::{VIEWS, View, broker, name};
use crate::report::{Better, Line, Subject};

/// Arguments of `bench engines`.
#[derive(Args, Debug)]
pub(crate) struct EnginesArgs {
    /// Print one JSON object a line.
    #[arg(long)]
    json: bool,
    /// How often each profile carries each load.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// MiB that each load writes.
    #[arg(long, default_value_t = 128)]
    mib: usize,
    /// `objects.linger` of the nodes.
    #[arg(long, default_value = "20ms")]
    linger: String,
    /// Where nodes and the S3 server write; beside this program unless given. Bookies and etcd write to TMPDIR.
    #[arg(long)]
    dir: Option<PathBuf>,
}

/// Runs it.
pub(crate) fn run(args: &EnginesArgs) -> Result<()> {
    let base = crate::base_dir(args.dir.as_deref())?;
    let temporary = || tempfile::Builder::new().prefix("engines-").tempdir_in(&base);
    // The optimising compiler, and few heartbeats: ZooKeeper counts them as requests.
    let setup = Setup {
        java: vec!["-XX:TieredStopAtLevel=4".into()],
        bookie: "zkTimeout=60000".into(),
        ..Setup::default()
    };
    let (objects, etcd, bookies) =
        (S3Server::start_in(&base), Etcd::start(), Bookies::start_with(3, setup));
    let requests = || etcd.requests() + bookies.requests();
    let profiles: Vec<Profile> =
        Profile::ALL.into_iter().filter(|it| it.home() != Home::Journal).collect();
    for (connections, batch_records, in_flight) in [(8, 1, 128), (8, 128, 5)] {
        let batches = ((args.mib << 10) / (connections * batch_records)).max(1);
        let thousands = (connections * batches) as f64 / 1000.0;
        let load = Load { connections, batch_records, in_flight, batches };
        let batches = load.prepare()?;
        let (mut plain, mut ours) = (Vec::new(), vec![(Vec::new(), Vec::new()); profiles.len()]);
        for round in 0..=args.rounds {
            plain.push(load.device(temporary()?.path(), &batches)?);
            for (profile, (measured, asked)) in profiles.iter().zip(&mut ours) {
                let (dir, turn) = (temporary()?, format!("{profile}-{batch_records}-{round}"));
                let flags = [
                    format!("--objects={}", objects.url(&turn)),
                    format!("--objects-linger={}", args.linger),
                    format!("--metadata={}-{turn}", etcd.url()),
                    format!("--bookkeeper={}", bookies.url()),
                    format!("--topic-profile={profile}"),
                ];
                let server = [broker::ours_with(
                    dir.path(),
                    &flags.each_ref().map(String::as_str),
                    &CREDENTIALS,
                )?];
                broker::await_cluster(&server)?;
                let mut counts = Vec::new();
                measured.push(
                    load.watched(server[0].address, "load", &batches, || counts.push(requests()))?,
                );
                asked.push((counts[1] - counts[0]) as f64 / thousands);
                server.into_iter().try_for_each(|server| server.process.kill())?;
            }
        }
        for (profile, (measured, asked)) in profiles.iter().zip(&ours) {
            for View { what, unit, better, figure } in &VIEWS {
                let figures =
                    |side: &[Measured]| side[1..].iter().map(figure).collect::<Vec<f64>>();
                let work = format!("{}, {what}, {profile}", name(&load));
                let subject = Subject { work: &work, durability: "disk", unit, better: *better };
                Line::beside(&subject, &figures(measured), "device", &figures(&plain), None)
                    .print(args.json)?;
            }
            let work = format!("{}, metadata, {profile}", name(&load));
            let subject = Subject {
                work: &work,
                durability: "disk",
                unit: "requests/1000 appends",
                better: Better::Less,
            };
            Line::alone(&subject, &asked[1..]).print(args.json)?;
        }
    }
    Ok(())
}
