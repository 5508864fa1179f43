//! What a running node reads again: at SIGHUP, and when files change.

use thetis_e2e::builder::Listener::Text;
use thetis_e2e::server::{Server, Stop, free_address};
use thetis_e2e::wait::eventually;

use crate::tls::{Files, thetis};

const CERTIFICATE: &str = "certificate.pem";
const KEY: &str = "key.pem";

fn write(path: &str, text: &str) {
    std::fs::write(path, text).expect("a file can be written");
}

fn copy(name: &str, from: &Files, to: &Files) {
    std::fs::copy(from.path(name), to.path(name)).expect("a file can be copied");
}

#[test]
fn renewed_files_are_taken_without_a_signal_and_bad_ones_never() {
    let [live, old, new] = [(); 3].map(|()| Files::naming(&["127.0.0.1"]));
    copy(CERTIFICATE, &old, &live);
    copy(KEY, &old, &live);
    write(&live.path("login"), "# user:password\nadmin:old\n");
    write(&old.path("login"), "admin:old");
    write(&new.path("login"), "root:new");
    let admin = format!("--admin={}", free_address());
    let mut flags = vec![admin.clone(), format!("--access-admin-file={}", live.path("login"))];
    for listener in ["text", "admin"] {
        flags.push(format!("--{listener}-tls-certificate-file={}", live.path(CERTIFICATE)));
        flags.push(format!("--{listener}-tls-key-file={}", live.path(KEY)));
        flags.push(format!("--{listener}-authenticate=true"));
    }
    flags.push("--access-enforce-acls=true".to_owned());
    let server = Server::builder().listen(&[Text]).flags(flags).start();
    // Whether each listener serves a client with the certificate of one set of files and the login of another.
    let served = |trusted: &Files, user: &Files| {
        let trust = format!("--tls-ca={}", trusted.path(CERTIFICATE));
        let login = format!("--login={}", user.path("login"));
        [
            thetis(&["repl", "--addr", server.text(), &trust, &login], "topics\n").0 == Some(0),
            thetis(&["cluster", "status", &admin, &trust, &login], "").0 == Some(0),
        ]
    };
    assert_eq!(served(&old, &old), [true; 2]);

    copy(CERTIFICATE, &new, &live);
    write(&live.path("login"), "# nobody\n");
    server.await_log("the key belongs to another certificate");
    server.await_log("did not reload access.admin_file");
    assert_eq!(served(&old, &old), [true; 2]);

    copy(KEY, &new, &live);
    copy("login", &new, &live);
    eventually("the new files are in use", || served(&new, &new) == [true; 2]);
    assert_eq!(served(&old, &new), [false; 2]);
    assert_eq!(served(&new, &old), [false; 2]);
}

#[test]
fn sighup_sets_the_level_reopens_the_log_and_names_what_needs_a_restart() {
    let files = Files::naming(&["127.0.0.1"]);
    let (settings, log) = (files.path("thetis.toml"), files.path("thetis.log"));
    write(&settings, "log.level = \"error\"\n");
    let flags = [
        format!("--config={settings}"),
        format!("--log-file={log}"),
        format!("--text-tls-certificate-file={}", files.path(CERTIFICATE)),
        format!("--text-tls-key-file={}", files.path(KEY)),
    ];
    let mut server = Server::builder().listen(&[Text]).flags(flags).start();
    let log_with = |words: &str| {
        eventually(words, || std::fs::read_to_string(&log).ok().filter(|log| log.contains(words)))
    };
    let reload = |text: &str| {
        write(&settings, text);
        std::fs::rename(&log, files.path("rotated.log")).expect("the log is there");
        server.signal("HUP");
        log_with("the reload has ended")
    };

    let said = reload("log.level = \"loud\"\n");
    assert!(said.contains("did not reload the settings") && said.contains("loud"), "{said}");
    assert!(said.contains("reloaded the TLS files of the text listener"), "{said}");

    let said = reload("log.level = \"info\"\ntopic.partitions = 7\n");
    assert!(said.contains("topic.partitions has changed"), "{said}");
    assert_eq!(said.matches("needs a restart").count(), 1, "{said}");
    server.stop(Stop::Term);
    // A line of the level info.
    log_with("stopped");
}
