//! Connections, clients and nodes in the API, in the metrics and in `thetis top`.

use serde_json::{Value, json};
use thetis_e2e::builder::Listener::{Admin, Pulsar, Text};
use thetis_e2e::driver::Driver;
use thetis_e2e::server::{Server, run};
use thetis_e2e::wait::eventually;

use super::topics::column;
use crate::text::Client;
use crate::tls::Files;

/// What `thetis top` prints.
pub(super) fn top(admin: &str, arguments: &[&str]) -> String {
    let output = run("top").args(arguments).args(["--admin", admin]).output().expect("it runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("it is text")
}

#[test]
fn clients_of_all_protocols_are_counted_also_after_they_have_left() {
    const CLIENT_ID: &str = "a \"client\"\\\x1b[2J";
    let server = Server::builder().listen(&[Text, Admin, Pulsar]).start();
    let api = server.api();
    let mut hammers = [
        Driver::python("hammer.py", &[server.bootstrap(), "of-kafka", CLIENT_ID]),
        Driver::python("hammer.py", &[&format!("pulsar://{}", server.pulsar()), "of-pulsar"]),
    ];
    for _ in 0..20 {
        let mut client = Client::connect(&server);
        for request in ["REGISTER t", "PUT t 1234", "PUT t 1234", "PUT t 1234"] {
            assert_eq!(client.ask(request), "OK");
        }
    }
    // With HELLO and its reply. Each frame begins with four bytes of length.
    let (sent, received) = (20 * (9 + 4 * 14), 20 * (15 + 4 * 6));
    let totals = json!({"connects": 20, "requests": 100, "bytes_in": sent, "bytes_out": received});
    eventually("the closed connections add up", || {
        let client = &api.get("/clients?search=text&by=host")["items"][0];
        client["totals"] == totals && client["connections"] == 0
    });
    assert_eq!(api.get("/connections?search=text")["total"], 0);

    for (hammer, (protocol, id)) in
        hammers.iter_mut().zip([("kafka", CLIENT_ID), ("pulsar", "Pulsar")])
    {
        hammer.await_word("sending");
        for list in ["clients", "connections"] {
            eventually(&format!("the {list} have {protocol}'s"), || {
                let first = &api.get(&format!("/{list}?search={protocol}"))["items"][0];
                let is_busy = ["requests", "bytes_in", "bytes_out"]
                    .iter()
                    .all(|it| first["rates"][it].as_f64() > Some(0.0));
                let is_named =
                    first["client_id"].as_str()?.starts_with(id) && first["user"] == "ANONYMOUS";
                (is_busy && is_named).then_some(())
            });
        }
    }
    let labels = json!({"protocol": "kafka", "user": "ANONYMOUS", "client_id": CLIENT_ID, "host": "127.0.0.1"});
    for read in Driver::python("metrics.py", &[server.admin()]).finish_json() {
        let is_its = |it: &Value| it[0] == "thetis_client_requests_total" && it[1] == labels;
        assert!(read["samples"].as_array().expect("a list").iter().any(is_its), "{read}");
    }
    for arguments in [&["-n", "99"][..], &["connections"]] {
        let shown = top(server.admin(), arguments);
        assert!(shown.contains("a \"client\"") && !shown.contains('\x1b'), "{shown}");
    }
    let overview: Value = top(server.admin(), &["--json"]).parse().expect("it is JSON");
    assert_eq!(column(&overview["nodes"], "/version"), json!([env!("CARGO_PKG_VERSION")]));
    let wrong = run("top").args(["clients", "--sort=disk", "--admin", server.admin()]).output();
    assert_eq!(wrong.expect("it runs").status.code(), Some(2));
    hammers.into_iter().for_each(Driver::kill);
}

#[test]
fn a_certificate_for_another_host_is_reported() {
    let files = Files::naming(&["elsewhere"]);
    let flags = [
        format!("--kafka-tls-certificate-file={}", files.path("certificate.pem")),
        format!("--kafka-tls-key-file={}", files.path("key.pem")),
    ];
    let server = Server::builder().listen(&[Admin]).flags(flags).start();
    server.await_health("certificate does not name");
}

#[test]
fn metrics_tell_the_free_space_and_follow_a_renewed_certificate() {
    let files = Files::naming(&["127.0.0.1"]);
    let (certificate, key) = (files.path("certificate.pem"), files.path("key.pem"));
    let flags = [
        format!("--text-tls-certificate-file={certificate}"),
        format!("--text-tls-key-file={key}"),
    ];
    let server = Server::builder().listen(&[Text, Admin]).flags(flags).start();
    let [free, total] =
        ["free", "total"].map(|it| server.metric(&format!("thetis_disk_{it}_bytes")));
    assert!(0.0 < free && free < total, "{free} of {total}");

    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).expect("a good name");
    params.not_after = rcgen::date_time_ymd(2100, 1, 1);
    let pair = rcgen::KeyPair::generate().expect("there is entropy");
    std::fs::write(&key, pair.serialize_pem()).expect("there is room");
    std::fs::write(&certificate, params.self_signed(&pair).expect("it is valid").pem())
        .expect("there is room");
    let name = format!("thetis_tls_certificate_expiry_timestamp_seconds{{file=\"{certificate}\"}}");
    eventually("the new expiry shows", || server.metric(&name) == 4_102_444_800.0);
}
