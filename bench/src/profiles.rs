//! `bench profiles`: the five storage profiles side by side, over the wire, beside the plain device. Every
//! turn is a server of its own on an empty directory and prefix, so that no profile's background work
//! falls into another's turn.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use thetis_e2e::s3::{CREDENTIALS, S3Server};
use thetis_types::Profile;

use crate::kafka::load::{Load, Measured};
use crate::kafka::{VIEWS, View, broker, name};
use crate::report::{Line, Subject};

/// Arguments of `bench profiles`.
#[derive(Args, Debug)]
pub(crate) struct ProfilesArgs {
    /// Print one JSON object a line.
    #[arg(long)]
    json: bool,
    /// How often each profile carries each load.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// MiB that the load of large batches writes.
    #[arg(long, default_value_t = 64)]
    mib: usize,
    /// How long the S3 server's answers are held back, milliseconds.
    #[arg(long, default_value_t = 20)]
    answers_ms: u64,
    /// Where to write, the S3 server too; beside this program unless given.
    #[arg(long)]
    dir: Option<PathBuf>,
}

/// Runs it.
pub(crate) fn run(args: &ProfilesArgs) -> Result<()> {
    let base = crate::base_dir(args.dir.as_deref())?;
    let temporary = || tempfile::Builder::new().prefix("profiles-").tempdir_in(&base);
    let objects = S3Server::start_in(&base);
    objects.way().set_latency(Duration::from_millis(args.answers_ms));
    for (at, load) in loads(args.mib).iter().enumerate() {
        let batches = load.prepare()?;
        let mut plain = Vec::new();
        let mut ours = Profile::BUILT_IN.map(|_| Vec::new());
        for round in 0..args.rounds {
            plain.push(load.device(temporary()?.path(), &batches)?);
            for (profile, ours) in Profile::BUILT_IN.iter().zip(&mut ours) {
                let dir = temporary()?;
                let url = objects.url(&format!("{profile}-{at}-{round}"));
                let flags = ["--objects", &url, "--topic-profile", profile.name()];
                let server = broker::ours_with(dir.path(), &flags, &CREDENTIALS)?;
                ours.push(load.broker(server.address, "load", &batches)?);
                server.process.kill()?;
            }
        }
        for View { what, unit, better, figure } in &VIEWS {
            let figures = |side: &[Measured]| side.iter().map(figure).collect::<Vec<f64>>();
            for (profile, ours) in Profile::BUILT_IN.iter().zip(&ours) {
                let work = format!("{}, {what}, {profile}", name(load));
                let subject = Subject { work: &work, durability: "disk", unit, better: *better };
                Line::beside(&subject, &figures(ours), "device", &figures(&plain), None)
                    .print(args.json)?;
            }
        }
    }
    Ok(())
}

/// Clients that wait for each record, and clients that send much at once.
fn loads(mib: usize) -> [Load; 2] {
    let (connections, batch_records) = (8, 128);
    let batches = ((mib << 10) / (connections * batch_records)).max(1);
    [
        Load { connections: 16, batch_records: 1, in_flight: 1, batches: 16 },
        Load { connections, batch_records, in_flight: 5, batches },
    ]
}
