//! Lists of addresses, saved profiles, and the check of a configuration.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;

use serde_json::json;
use thetis_e2e::builder::Listener::Admin;
use thetis_e2e::server::{Server, free_address};

use super::Shell;
use crate::tls::Files;

/// The address of a server that reads the head of each request, sends `response` and hangs up.
fn responding(response: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("it is bound").to_string();
    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let mut reader = BufReader::new(&socket);
            // The probes for other protocols have no end of a line.
            if reader.fill_buf().is_ok_and(|it| it.first().is_some_and(u8::is_ascii_uppercase)) {
                let _end = reader.lines().map_while(Result::ok).find(String::is_empty);
                let _sent = (&socket).write_all(response.as_bytes());
            }
        }
    });
    address
}

#[test]
fn the_next_address_is_tried_but_no_change_is_sent_twice() {
    let (down, mute) = (free_address(), responding(String::new()));
    let server = Server::builder().listen(&[Admin]).start();
    let admin = server.admin();
    let (kafka, shell) = (server.bootstrap(), Shell::new());
    shell.ok(&format!("topic create t --brokers {down},{mute},{kafka}"));
    shell.ok(&format!("topics rm t --bootstrap-server {kafka},{down}"));
    shell.fails(&format!("topic ls -b {mute},{down}"), 4, &mute);
    shell.fails("topic ls -b ,", 2, "not an address");

    shell.ok(&format!("gc --dry-run --admin {down},{mute},{admin}"));
    shell.ok(&format!("gc --admin {down},{admin}"));
    let paused = TcpListener::bind("127.0.0.1:0").unwrap();
    shell.ok(&format!("gc --timeout 60s --admin {},{admin}", paused.local_addr().unwrap()));
    shell.fails(&format!("gc --admin {down},{down}"), 4, "no response");
    shell.fails(&format!("gc --admin {mute},{admin}"), 4, "may or may not have been made");
    shell.fails(&format!("quota delete --user a --admin {mute},{admin}"), 5, "may or may not");
    for (outcome, code, words) in [
        ("not_done", 1, "busy; nothing was changed"),
        ("unknown", 5, "busy; the change may or may not"),
        ("done", 5, "busy; the change was made"),
    ] {
        let error = json!({"error": "busy", "code": "unavailable", "outcome": outcome});
        let busy = responding(format!("HTTP/1.0 503 Unavailable\r\n\r\n{error}"));
        shell.fails(&format!("gc --admin {busy},{admin}"), code, words);
        shell.ok(&format!("gc --dry-run --admin {busy},{admin}"));
    }
}

#[test]
fn a_profile_keeps_addresses_and_login_together() {
    let [down, local] = [free_address(), free_address()];
    let mut shell = Shell::new();
    shell.write("root.login", "root:a-long-password\n");
    shell.write("thetis.toml", &format!("kafka.listen = {local:?}\nadmin.listen = {local:?}\n"));
    let flags = [
        &format!("--access-admin-file={}/root.login", shell.home.path().display()),
        "--admin-authenticate=true",
        "--kafka-authenticate=true",
    ];
    let server = Server::builder().listen(&[Admin]).flags(flags).start();
    let admin = server.admin();
    shell.fails("profile set prod --login missing", 2, "missing");
    shell.ok(&format!("profile create prod -b {down},{} --login root.login", server.bootstrap()));
    shell.ok("topic create t --profile prod");
    shell.fails("topic ls", 4, &local);
    shell.fails("profile use pord", 2, "the saved profiles are prod");
    shell.fails("topic create u --profile WAL_ONLY", 2, "--set thetis.profile=WAL_ONLY");

    shell.ok("profile use prod");
    let mut elsewhere = shell.command("topic show t");
    elsewhere.current_dir(shell.home.path().join("thetis"));
    shell.ends(elsewhere, 0);
    shell.fails("gc --dry-run", 2, "profile prod has no address for --admin");
    shell.ok(&format!("profile set prod --admin {admin}"));
    shell.ok("gc --dry-run");
    // The password goes to an address of the command line only if the profile is named, too.
    shell.fails(&format!("gc --dry-run --admin {admin}"), 1, "--login");
    shell.ok(&format!("gc --dry-run --admin {admin} --profile prod"));
    shell.fails("topic ls --config thetis.toml", 4, &local);

    let file = shell.home.path().join("thetis/profiles.toml");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert!(!std::fs::read_to_string(&file).unwrap().contains("a-long-password"));
    shell.ok("profile rm prod --dry-run");
    shell.ok("profile set prod --unset login");
    let listed = shell.json("profiles ls").remove(0);
    assert_eq!(
        json!([listed["current"], listed["admin"], listed["login"]]),
        json!([true, admin, null])
    );
    shell.ok("profile rm prod");
    shell.fails("topic ls", 4, &local);

    shell.export("THETIS_PROFILE", "prod");
    shell.fails("topic ls", 2, "no saved profile");
    shell.export("THETIS_ADMIN", server.admin());
    shell.ok("gc --dry-run --login root.login");
    shell.write("thetis/profiles.toml", "[profiles.prod]\nsever = \"a:1\"\n");
    shell.fails("profile use --none", 2, "line 2: unknown field `sever`");
}

#[test]
fn a_configuration_is_checked_without_a_trace() {
    let shell = Shell::new();
    let (ours, other) = (Files::naming(&["localhost"]), Files::naming(&["localhost"]));
    // As if the node were running.
    let taken = responding(String::new());
    let (certificate, key) = (ours.path("certificate.pem"), ours.path("key.pem"));
    let tls = format!("tls_certificate_file = {certificate:?}\ntls_key_file = {key:?}");
    shell
        .write("thetis.toml", &format!("log.file = \"log\"\n[kafka]\nlisten = {taken:?}\n{tls}\n"));
    assert_eq!(shell.json("config check"), [json!({"valid": true, "problems": []})]);
    shell.fails("config check --durability paper", 2, "\"paper\" is not one of");

    let mistakes = [
        (format!("--kafka-tls-key-file {}", other.path("key.pem")), "key.pem"),
        (format!("--text {taken}"), "kafka.listen and text.listen both have the port"),
        ("--pulsar-tls 127.0.0.1:0".into(), "need a certificate"),
        ("--pulsar-token-secret-file no-secret".into(), "no-secret"),
        ("--text-token-file no-token".into(), "no-token"),
        ("--access-admin-file no-login".into(), "no-login"),
        ("--cluster-node-id 3".into(), "the node runs alone"),
        ("--data thetis.toml/data".into(), "data.dir"),
        ("--log-file nowhere/log".into(), "log.file"),
    ];
    let flags = mistakes.clone().map(|(flag, _)| flag).join(" ");
    let [_, said] = shell.ends(shell.command(&format!("config check {flags}")), 2);
    assert!(mistakes.iter().all(|(_, words)| said.contains(words)), "{said}");
    assert!(["data", "log"].iter().all(|name| !shell.home.path().join(name).exists()));
}
