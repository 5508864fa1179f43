//! SIGKILL at random moments under load, many times, with an oracle outside the server.

use std::time::Duration;

use thetis_e2e::s3::S3Server;
use thetis_e2e::say;
use thetis_e2e::seed::{Dice, process_seed, unique};
use thetis_e2e::server::{Server, Stop};

use crate::writers::Writer;

/// Kills; `THETIS_E2E_CRASH_ROUNDS` overrides it.
const ROUNDS: u64 = 30;
const PRODUCERS: i32 = 3;
/// Machines lost.
const LOSSES: u64 = 3;
/// Milliseconds under load before each kill: from before the first flush to many flushes.
const LOAD_MS: std::ops::Range<u64> = 5..400;

#[test]
#[ignore = "ci: slow"]
fn killed_under_load() {
    let mut server = Server::builder().start();
    let rounds = std::env::var("THETIS_E2E_CRASH_ROUNDS")
        .map_or(ROUNDS, |text| text.parse().expect("THETIS_E2E_CRASH_ROUNDS is a number"));
    let mut dice = Dice::new(process_seed());
    let mut writers = Writer::for_each(&server, &unique("crash"), PRODUCERS, &mut dice);
    for round in 0..rounds {
        let load = Duration::from_millis(dice.between(LOAD_MS.start, LOAD_MS.end));
        Writer::load_all(&mut writers, &mut server, |server| {
            // The moment of the kill is the experiment: there is nothing to wait for.
            std::thread::sleep(load);
            server.stop(Stop::Kill);
        });
        server.start_again();
        for writer in &mut writers {
            writer.resolve_and_check(&server);
        }
        if round % 10 == 9 {
            let acked: i64 = writers.iter().map(Writer::acknowledged).sum();
            say(&format!("  {} kills, {acked} records acknowledged and found", round + 1));
        }
    }
    // And all of it, from the first round on, outlives an orderly end as well.
    server.restart(Stop::Term);
    for writer in &writers {
        writer.check_all(&server);
    }
}

/// The machine is lost under load, several times: each time an empty one is made the same from the bucket
/// alone, and the producers go on.
#[test]
#[ignore = "ci: s3"]
fn machine_lost_under_load() {
    let objects = S3Server::start();
    let flags = ["--objects-linger", "5ms", "--upkeep-interval", "200ms"];
    let mut server = Server::builder().objects(&objects).flags(flags).start();
    let mut dice = Dice::new(process_seed());
    let configs = [("thetis.profile", "OBJECT_WAL_ASYNC_OBJECT")];
    let mut writers =
        Writer::for_each_with(&server, &unique("lost"), PRODUCERS, &configs, &mut dice);
    for _ in 0..LOSSES {
        // Long enough for some merging.
        let load = Duration::from_millis(dice.between(500, 3000));
        Writer::load_all(&mut writers, &mut server, |server| {
            std::thread::sleep(load);
            server.stop(Stop::Kill);
        });
        say(&server.recover());
        server.start_again();
        for writer in &mut writers {
            writer.resolve_and_check(&server);
            writer.check_all(&server);
        }
    }
}
