//! A device that fails under the server, at its first write or flush, its second, its third and so on, once or
//! for good: nothing is acknowledged over it, the server says so, and everything acknowledged is there once
//! the device works again.

use std::time::Duration;

use thetis_e2e::api::get;
use thetis_e2e::builder::Listener::Admin;
use thetis_e2e::disk::Kind;
use thetis_e2e::disk::volatile::Request;
use thetis_e2e::say;
use thetis_e2e::seed::{Dice, process_seed, unique};
use thetis_e2e::server::Server;
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};
use thetis_e2e::wire::{Connection, code};

use crate::writers::Writer;

/// Which request fails, counted from before the server starts: the first ones belong to its recovery.
const NUMBERS: [u64; 4] = [0, 4, 15, 60];
/// How long the load goes on if the device does not fail before.
const LOAD: Duration = Duration::from_millis(400);
/// How many flushes are made to fail until one was the journal's.
const FAILURES_MAX: usize = 20;

/// `THETIS_E2E_DEVICE_ERRORS` tries every request up to that number, and ends earlier where a whole load needs
/// fewer.
#[test]
#[ignore = "ci: root, alone"]
fn whatever_request_fails_nothing_acknowledged_is_lost() {
    let numbers: Vec<u64> = std::env::var("THETIS_E2E_DEVICE_ERRORS").map_or_else(
        |_| NUMBERS.to_vec(),
        |text| (0..text.parse().expect("THETIS_E2E_DEVICE_ERRORS is a number")).collect(),
    );
    let flags = ["--journal-file-bytes", "2MiB"];
    let mut dice = Dice::new(process_seed());
    let cases = [Request::Write, Request::Flush]
        .into_iter()
        .flat_map(|one| [(one, false, false), (one, true, false), (one, false, true)]);
    for (request, sticky, in_bulk) in cases {
        let Some(mut server) = Server::builder().flags(flags).start_on_disk(Kind::Volatile) else {
            return;
        };
        let mut writers = Writer::for_each(&server, &unique("device"), 2, &mut dice);
        if in_bulk {
            writers = writers.into_iter().map(Writer::in_bulk).collect();
        }
        let (mut failed, mut refused) = (0, 0);
        for number in &numbers {
            server.lose_power(&mut dice);
            let device = server.disk().device().expect("a volatile disk has one").clone();
            let failures = device.failures();
            device.fail_after(request, *number, sticky);
            if let Err(said) = server.try_start_again() {
                let context = format!("{request:?} {number}, sticky: {sticky}");
                assert!(said.contains("could not open"), "it must say why, {context}:\n{said}");
                refused += 1;
                server.lose_power(&mut dice);
            } else {
                Writer::load_all(&mut writers, &mut server, |server| {
                    // How much happens in this time is the experiment.
                    std::thread::sleep(LOAD);
                    server.lose_power(&mut dice);
                });
            }
            if device.failures() == failures {
                break;
            }
            failed += 1;
            server.start_again();
            for writer in &mut writers {
                writer.resolve_and_check(&server);
            }
        }
        assert!(!server.log().contains("panicked"), "an error is no panic:\n{}", server.log());
        let acknowledged: i64 = writers.iter().map(Writer::acknowledged).sum();
        say(&format!(
            "  {request:?} failed {failed} times{}, {refused} times before the server was ready: \
             {acknowledged} records acknowledged, 0 of them lost",
            match (sticky, in_bulk) {
                (true, _) => " and for good",
                (_, true) => " under large batches",
                (false, false) => "",
            }
        ));
    }
}

/// After one failed flush every producer is refused, `/health` and the log name it, and a start on a device that
/// works finds everything acknowledged before.
#[test]
#[ignore = "ci: root, alone"]
fn a_failed_flush_is_said_and_never_acknowledged_over() {
    let Some(mut server) = Server::builder().listen(&[Admin]).start_on_disk(Kind::Volatile) else {
        return;
    };
    let mut connection = server.connect();
    let topic = unique("flush");
    connection.create_topic(&topic, 1, &[]);
    let produce = |connection: &mut Connection| {
        let record = Record::new(batch::now_ms(), b"value");
        let bytes = batch::encode(&[record], Codec::None, Producer::ANONYMOUS);
        connection.produce(&topic, 0, &bytes).expect("Produce is answered").code
    };
    for _ in 0..10 {
        assert_eq!(produce(&mut connection), code::NONE);
    }
    let device = server.disk().device().expect("a volatile disk has one").clone();
    // Metadata is flushed too, at times of its own, and so are files to come: the failure may hit one of those.
    let is_refused = (0..FAILURES_MAX).any(|_| {
        device.fail_after(Request::Flush, 0, false);
        let said = produce(&mut connection);
        let has_stopped = server.log().contains("flush failed; the journal accepts no appends");
        assert_eq!(said, if has_stopped { code::KAFKA_STORAGE_ERROR } else { code::NONE });
        has_stopped
    });
    assert!(is_refused, "the journal's flush never failed");
    let failures = device.failures();
    for _ in 0..5 {
        assert_eq!(produce(&mut connection), code::KAFKA_STORAGE_ERROR);
    }
    assert_eq!(device.failures(), failures, "the device works again, and is not believed");
    let (status, health) = get(server.admin(), "/health");
    assert!(status == 503 && health.contains("the journal stopped"), "{health}");

    server.lose_power(&mut Dice::new(process_seed()));
    server.start_again();
    let mut connection = server.connect();
    let mut found = 0;
    while found < 10 {
        let fetched = connection.fetch_now(&topic, 0, found);
        assert_eq!(fetched.code, code::NONE);
        found = fetched.batches.last().expect("what was acknowledged is there").end_offset();
    }
    assert_eq!(produce(&mut connection), code::NONE);
}
