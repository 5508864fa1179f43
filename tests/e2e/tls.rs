//! Listeners under TLS: clients that believe the certificate get through, others are told why not.

use std::process::{Command, Output, Stdio};

use tempfile::TempDir;
use thetis_e2e::builder::Listener::Text;
use thetis_e2e::say;
use thetis_e2e::server::{Server, program};

/// A certificate for this machine and its key, in files.
pub(crate) struct Files(TempDir);

impl Files {
    fn new() -> Files {
        Files::naming(&["localhost", "127.0.0.1"])
    }

    pub(crate) fn naming(names: &[&str]) -> Files {
        let dir = tempfile::tempdir().expect("a temporary directory can be made");
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        let made = rcgen::generate_simple_self_signed(names).expect("names are good");
        let write = |name: &str, pem: String| {
            std::fs::write(dir.path().join(name), pem).expect("the directory can be written to");
        };
        write("certificate.pem", made.cert.pem());
        write("key.pem", made.signing_key.serialize_pem());
        Files(dir)
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    /// Flags that put both listeners under TLS.
    fn flags(&self) -> Vec<String> {
        let (certificate, key) = (self.path("certificate.pem"), self.path("key.pem"));
        ["text", "kafka"]
            .iter()
            .flat_map(|front| {
                [
                    format!("--{front}-tls-certificate-file={certificate}"),
                    format!("--{front}-tls-key-file={key}"),
                ]
            })
            .collect()
    }
}

/// Runs to its end with `input` on standard input.
fn run(command: &mut Command, input: &str) -> (Option<i32>, String, String) {
    say(&format!("  $ {command:?}"));
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the program can be started");
    let mut stdin = child.stdin.take().expect("standard input is piped");
    // A program that refuses does not read.
    let _ignored = std::io::Write::write_all(&mut stdin, input.as_bytes());
    drop(stdin);
    let Output { status, stdout, stderr } =
        child.wait_with_output().expect("a child can be waited for");
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    (status.code(), text(stdout), text(stderr))
}

pub(crate) fn thetis(arguments: &[&str], input: &str) -> (Option<i32>, String, String) {
    let mut command = Command::new(program());
    for (name, _) in std::env::vars_os() {
        // What steers the tests is no setting of the program.
        if name.to_string_lossy().starts_with("THETIS_") {
            command.env_remove(name);
        }
    }
    run(command.args(arguments), input)
}

#[test]
fn the_text_front_under_tls() {
    let (files, others) = (Files::naming(&["localhost"]), Files::new());
    let server = Server::builder().listen(&[Text]).flags(files.flags()).start();
    let address = &server.text().replace("127.0.0.1", "localhost");
    let trusted = files.path("certificate.pem");
    let repl = |address: &str, more: &[&str]| {
        let arguments = [&["repl", "--addr", address], more].concat();
        thetis(&arguments, "register t\nput t one\nget t\n")
    };
    let (code, said, wrong) = repl(address, &["--tls-ca", &trusted]);
    assert_eq!((code, said.as_str()), (Some(0), "OK\nOK\nOK one\n"), "{wrong}");

    let (code, _, wrong) = repl(address, &[]);
    assert_eq!(code, Some(1), "{wrong}");
    assert!(wrong.contains("speaks TLS only") && wrong.contains("--tls-ca FILE"), "{wrong}");

    let (code, _, wrong) = repl(address, &["--tls-ca", &others.path("certificate.pem")]);
    assert_eq!(code, Some(4), "{wrong}");
    assert!(wrong.contains("certificate is neither trusted nor signed by"), "{wrong}");

    let (code, _, wrong) = repl(server.text(), &["--tls-ca", &trusted]);
    assert_eq!(code, Some(4), "{wrong}");
    assert!(wrong.contains("is for localhost, not for 127.0.0.1"), "{wrong}");

    let (code, _, wrong) = repl(address, &["--tls-ca", &files.path("missing.pem")]);
    assert_eq!(code, Some(2), "{wrong}");
    assert!(wrong.contains("missing.pem"), "{wrong}");

    let plain = Server::builder().listen(&[Text]).start();
    let (code, _, wrong) = repl(plain.text(), &["--tls-ca", &trusted]);
    assert_eq!(code, Some(4), "{wrong}");
    assert!(wrong.contains("TLS") && wrong.contains("leave --tls-ca out"), "{wrong}");
    plain.await_log("the client speaks TLS, and this listener has no certificate");
}

#[test]
#[ignore = "ci: kcat"]
fn the_kafka_front_under_tls() {
    let files = Files::new();
    let server = Server::builder().listen(&[Text]).flags(files.flags()).start();
    let trusted = files.path("certificate.pem");
    let kcat = |arguments: &[&str], input: &str| {
        let mut command = Command::new("kcat");
        command.args(["-b", server.bootstrap(), "-X", "security.protocol=ssl"]);
        command.args(["-X", &format!("ssl.ca.location={trusted}")]);
        command.args(["-X", "ssl.endpoint.identification.algorithm=https"]);
        run(command.args(arguments), input)
    };
    let (code, _, wrong) = kcat(&["-P", "-t", "t", "-p", "0"], "one\ntwo\n");
    assert_eq!(code, Some(0), "{wrong}");
    let (code, said, wrong) = kcat(&["-C", "-t", "t", "-o", "beginning", "-e", "-q"], "");
    assert_eq!((code, said.as_str()), (Some(0), "one\ntwo\n"), "{wrong}");

    // Our own commands too.
    let list = ["topic", "list", "--server", server.bootstrap()];
    let (code, said, wrong) = thetis(&[&list[..], &["--tls-ca", &trusted]].concat(), "");
    assert!(code == Some(0) && said.contains('t'), "{said}{wrong}");
    let (code, _, wrong) = thetis(&list, "");
    assert_eq!(code, Some(1), "{wrong}");
    assert!(wrong.contains("accepts TLS alone") && wrong.contains("--tls-ca FILE"), "{wrong}");
    server.await_log("the client does not speak TLS, and this listener accepts");

    // A client that does not trust the certificate hears why, and so does the operator.
    let others = Files::new();
    let other = others.path("certificate.pem");
    let (code, _, wrong) = thetis(&[&list[..], &["--tls-ca", &other]].concat(), "");
    assert_eq!(code, Some(4), "{wrong}");
    assert!(
        wrong.starts_with("thetis: no TLS with ") && wrong.contains("--tls-ca FILE"),
        "{wrong}"
    );
    server.await_log("the client refuses this listener's certificate");
}

/// What the banner says to paste next is pasted.
#[test]
#[ignore = "ci: kcat"]
fn the_commands_of_the_banner_work_as_printed() {
    let files = Files::new();
    let server = Server::builder().listen(&[Text]).flags(files.flags()).start();
    let said = server.log();
    let paste = |line: &str, input: &str| run(Command::new("sh").args(["-c", line]), input);
    let lines: Vec<&str> = said.lines().filter(|line| line.contains("kcat ")).collect();
    assert_eq!(lines.len(), 2, "{said}");
    let (code, _, wrong) = paste(lines[0], "");
    assert_eq!(code, Some(0), "{wrong}");
    let (code, heard, wrong) = paste(lines[1], "");
    assert_eq!((code, heard.as_str()), (Some(0), "hello\n"), "{wrong}");
    let (_, repl) = said.split_once("such as thetis repl ").expect("the text listener has a line");
    let repl = repl.lines().next().expect("it is a line");
    let (code, heard, wrong) = paste(&format!("{} repl {repl}", program().display()), "metrics\n");
    assert!(code == Some(0) && heard.contains("Leader"), "{heard}{wrong}");
}

#[test]
fn a_certificate_that_does_not_serve_is_named() {
    let (files, others) = (Files::new(), Files::new());
    let data = files.path("data");
    let (certificate, key) = (files.path("certificate.pem"), others.path("key.pem"));
    let serve = ["serve", "--kafka", "127.0.0.1:0", "--text", "127.0.0.1:0", "--data", &data];
    let flags = ["--text-tls-certificate-file", &certificate, "--text-tls-key-file", &key];
    let (code, _, wrong) = thetis(&[&serve[..], &flags].concat(), "");
    assert_eq!(code, Some(1), "{wrong}");
    assert!(wrong.contains(&certificate) && wrong.contains(&key), "{wrong}");
    let (code, _, wrong) = thetis(&[&serve[..], &flags[..2]].concat(), "");
    assert_eq!(code, Some(2), "{wrong}");
    assert!(wrong.contains("text.tls_key_file is not; TLS needs both files"), "{wrong}");
}
