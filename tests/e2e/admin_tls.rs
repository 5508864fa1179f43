//! The admin listener with TLS.

use std::ffi::OsStr;
use std::process::Output;

use serde_json::Value;
use thetis_e2e::builder::Builder;
use thetis_e2e::builder::Listener::Admin;
use thetis_e2e::server::{self, Server, free_address};
use thetis_e2e::wait::eventually;

use crate::tls::Files;

/// A certificate, and the login of a user who may do everything.
fn files() -> Files {
    let files = Files::naming(&["127.0.0.1"]);
    std::fs::write(files.path("login"), "admin:a secret\n").expect("a file can be written");
    files
}

fn guarded(files: &Files) -> Builder {
    Server::builder().listen(&[Admin]).flags([
        format!("--admin-tls-certificate-file={}", files.path("certificate.pem")),
        format!("--admin-tls-key-file={}", files.path("key.pem")),
        format!("--access-admin-file={}", files.path("login")),
        "--admin-authenticate=true".to_owned(),
    ])
}

/// Runs a command, with a proxy in its environment at which nothing listens: its exit code, stdout and stderr.
fn run(words: &str, flags: &[impl AsRef<OsStr>]) -> (Option<i32>, String, String) {
    let mut words = words.split(' ');
    let mut command = server::run(words.next().expect("a command has a name"));
    command.args(words).args(flags).env_remove("NO_PROXY").env_remove("no_proxy");
    let proxy = format!("http://{}", free_address());
    command.envs(
        ["http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY"].map(|name| (name, &proxy)),
    );
    let Output { status, stdout, stderr } = command.output().expect("the program can be started");
    let text = |bytes| String::from_utf8(bytes).expect("it writes text");
    (status.code(), text(stdout), text(stderr))
}

#[test]
fn commands_use_https_and_say_why_they_cannot() {
    let files = files();
    let server = guarded(&files).start();
    let admin = server.admin();
    assert!(server.log().contains(&format!("https://{admin}/health")), "{}", server.log());
    assert!(!server.log().contains("without TLS"), "{}", server.log());

    let certificate = files.path("certificate.pem");
    let plain = format!("--admin={admin}");
    let https = format!("--admin=https://{admin}");
    let trust = format!("--tls-ca={certificate}");
    let login = format!("--login={}", files.path("login"));
    let other = Files::naming(&["127.0.0.1"]);
    let distrust = format!("--tls-ca={}", other.path("certificate.pem"));
    let by_name = format!("--admin={}", admin.replace("127.0.0.1", "localhost"));
    let key = files.path("key.pem");
    let settings = format!(
        "[admin]\nlisten = {admin:?}\ntls_certificate_file = {certificate:?}\ntls_key_file = {key:?}"
    );
    std::fs::write(files.path("thetis.toml"), settings).expect("a file can be written");
    let config = format!("--config={}", files.path("thetis.toml"));

    for (words, flags, code, expected) in [
        ("cluster status", &[&https, &trust, &login][..], 0, "runs alone"),
        ("cluster status", &[&plain, &trust, &login], 0, "runs alone"),
        ("cluster status", &[&config, &login], 0, "runs alone"),
        ("gc", &[&https, &trust, &login], 0, "deleted"),
        ("cost none", &[&https, &trust, &login], 1, "there is no topic"),
        ("gc", &[&https, &trust], 1, "the right password"),
        ("gc", &[&plain], 1, "accepts TLS alone"),
        ("gc", &[&https, &login], 2, "--tls-ca FILE"),
        ("gc", &[&https, &distrust, &login], 4, "neither trusted nor signed"),
        ("gc", &[&by_name, &trust, &login], 4, "not for localhost"),
    ] {
        let (exit, stdout, stderr) = run(words, flags);
        let said = stdout + &stderr;
        assert!(
            exit == Some(code) && said.contains(expected),
            "{words} {flags:?}: {exit:?} {said}"
        );
    }
}

#[test]
fn a_command_follows_a_redirect_under_tls_with_its_password() {
    let files = files();
    // The waits of a cluster speak no TLS.
    let mut nodes = guarded(&files).members(3, |_, node| node);
    nodes.iter_mut().for_each(Server::start_again);
    let record = files.path("record");
    std::fs::write(&record, "a record\n").expect("a file can be written");
    let server = format!("--server={}", nodes[0].bootstrap());
    eventually("the topic exists", || {
        let (exit, _, stderr) = run("topic create orders --partitions=1", &[&server]);
        exit == Some(0) || stderr.contains("exists")
    });
    eventually("a record is written", || {
        run("produce orders", &[&server, "--file", &record]).0 == Some(0)
    });

    // One node leads the partition, so the two others redirect.
    for admin in nodes.iter().map(Server::admin) {
        let flags = [
            format!("--admin=https://{admin}"),
            format!("--tls-ca={}", files.path("certificate.pem")),
            format!("--login={}", files.path("login")),
        ];
        let found: Value = eventually("the node knows the leader", || {
            let (exit, stdout, stderr) = run("explain orders@0 --json", &flags);
            assert!(exit == Some(0) || stderr.contains("ask again"), "{stderr}");
            serde_json::from_str(&stdout).ok()
        });
        assert_eq!(found["entry"]["start"], 0, "{found}");
    }
}
