//! Users and rules on all listeners, with the clients that people have.

use serde_json::json;
use thetis_e2e::builder::Listener::Text;
use thetis_e2e::driver::Driver;
use thetis_e2e::server::Server;

use crate::tls::thetis;

#[test]
fn users_may_do_what_rules_allow() {
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let file = |name: &str, text: &str| {
        let path = home.path().join(name);
        std::fs::write(&path, text).expect("the directory can be written to");
        path.display().to_string()
    };
    let admin = file("admin", "admin:a secret\n");
    let flags = [
        &format!("--access-admin-file={admin}"),
        "--access-obey-rules=true",
        "--kafka-authenticate=true",
        "--text-authenticate=true",
    ];
    let server = Server::builder().listen(&[Text]).flags(flags).start();

    let bootstrap = server.bootstrap();
    let found = Driver::python("security.py", &[bootstrap, "admin", "a secret"]).finish_json();
    let expected = json!({
        "rules": true,
        "admin writes": ["written"],
        "PLAIN": ["orders"],
        "SCRAM-SHA-256": ["orders"],
        "SCRAM-SHA-512": ["orders"],
        "wrong password": "_TRANSPORT",
        "alice reads": "one",
        "alice writes": ["TOPIC_AUTHORIZATION_FAILED"],
        "alice looks": "TOPIC_AUTHORIZATION_FAILED",
        "alice creates": "TOPIC_AUTHORIZATION_FAILED",
        "alice allows": "CLUSTER_AUTHORIZATION_FAILED",
        "alice writes then": ["written"],
        "deleted": 3,
    });
    assert_eq!(found, [expected]);

    // Our own commands, and the text protocol.
    let run = |command: &[&str], login: &str| {
        thetis(&[command, &["--login", login]].concat(), "put t one\n")
    };
    let password = file("password", "bob's\n");
    let add = ["user", "add", "bob", "--server", bootstrap, "--password-file", &password];
    assert_eq!(run(&add, &admin).0, Some(0));
    let bob = file("bob", "bob:bob's\n");
    let (code, _, wrong) = run(&["topic", "create", "t", "--server", bootstrap], &bob);
    assert!(code == Some(1) && wrong.contains("TOPIC_AUTHORIZATION_FAILED"), "{wrong}");
    let repl = ["repl", "--addr", server.text()];
    let (code, said, wrong) = run(&repl, &bob);
    assert!(code == Some(1) && (said + &wrong).contains("denied User:bob"), "{wrong}");
    let (code, _, wrong) = run(&repl, &file("other", "bob:guess\n"));
    assert!(code == Some(1) && wrong.contains("unauthenticated"), "{wrong}");
    // The audit trail names the topic `secrets`.
    assert!(!server.log().replace("secrets", "").contains("secret"), "a password is in the log");
}
