//! The lines of Pulsar's binary protocol. The commands are written by hand, so that no client repeats or adds any.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use thetis_e2e::builder::Listener::Pulsar;
use thetis_e2e::server::Server;

use super::assert_trail;
use crate::tls::thetis;

/// Types of commands.
const CONNECT: u8 = 2;
const CONNECTED: u8 = 3;
const SUBSCRIBE: u8 = 4;
const PRODUCER: u8 = 5;
const UNSUBSCRIBE: u8 = 12;
const SUCCESS: u8 = 13;
const ERROR: u8 = 14;
const CLOSE_CONSUMER: u8 = 16;
const PRODUCER_SUCCESS: u8 = 17;
const SEEK: u8 = 28;

const EXPECTED: [&str; 9] = [
    "login|pulsar|admin|basic|cluster|ok",
    "login|pulsar|bob|basic|cluster|ok",
    "login|pulsar|mallory|basic|cluster|failed",
    "change|pulsar|admin|Producer|topic t|ok",
    "change|pulsar|admin|Subscribe|topic t|ok",
    "change|pulsar|admin|Seek|topic t|ok",
    "change|pulsar|admin|Unsubscribe|topic t|ok",
    "denial|pulsar|bob|Producer|topic t|denied",
    "denial|pulsar|bob|Subscribe|topic t|denied",
];

/// A field of Protocol Buffers with a number below 128.
fn number(tag: u8, value: u8) -> Vec<u8> {
    vec![tag << 3, value]
}

/// One with fewer than 128 bytes.
fn text(tag: u8, value: impl AsRef<[u8]>) -> Vec<u8> {
    let key = if tag < 16 { vec![tag << 3 | 2] } else { vec![tag << 3 | 0x82, tag >> 4] };
    [&key[..], &[u8::try_from(value.as_ref().len()).unwrap()], value.as_ref()].concat()
}

struct Client(TcpStream);

impl Client {
    fn connect(address: &str, login: &str, response: u8) -> Client {
        let mut client = Client(TcpStream::connect(address).unwrap());
        let fields = [text(1, "test"), text(3, login), number(4, 21), text(5, "basic")];
        assert_eq!(client.ask(CONNECT, &fields), response, "{login}");
        client
    }

    /// Returns the type of the response.
    fn ask(&mut self, kind: u8, fields: &[Vec<u8>]) -> u8 {
        let command = [number(1, kind), text(kind, fields.concat())].concat();
        let length = u32::try_from(command.len()).unwrap();
        let frame = [&(length + 4).to_be_bytes()[..], &length.to_be_bytes(), &command].concat();
        self.0.write_all(&frame).unwrap();
        loop {
            let mut length = [0; 4];
            self.0.read_exact(&mut length).unwrap();
            let mut frame = vec![0; u32::from_be_bytes(length) as usize];
            self.0.read_exact(&mut frame).unwrap();
            // Behind the command's length, and the key of its first field.
            if frame[5] != CLOSE_CONSUMER {
                return frame[5];
            }
        }
    }

    fn produce(&mut self) -> u8 {
        self.ask(PRODUCER, &[text(1, "t"), number(2, 1), number(3, 1)])
    }

    fn subscribe(&mut self) -> u8 {
        self.ask(SUBSCRIBE, &[text(1, "t"), text(2, "s"), number(3, 1), number(4, 1), number(5, 2)])
    }
}

#[test]
fn logins_denials_and_changes_are_recorded() {
    let home = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        fs::write(home.path().join(name), text).unwrap();
        home.path().join(name).display().to_string()
    };
    let admin = file("admin", "admin:hush-admin\n");
    let flags = [
        &format!("--access-admin-file={admin}"),
        "--access-enforce-acls=true",
        "--kafka-authenticate=true",
        "--pulsar-authenticate=true",
        "--log-format=json",
    ];
    let mut server = Server::builder().listen(&[Pulsar]).flags(flags).start();
    server.lead_everything();
    let add = ["user", "add", "bob", "--password-file", &file("password", "hush-bob\n")];
    thetis(&[&add[..], &["--server", server.bootstrap(), "--login", &admin]].concat(), "");

    let mut client = Client::connect(server.pulsar(), "admin:hush-admin", CONNECTED);
    assert_eq!([client.produce(), client.subscribe()], [PRODUCER_SUCCESS, SUCCESS]);
    assert_eq!(client.ask(SEEK, &[number(1, 1), number(2, 3), number(4, 0)]), SUCCESS);
    assert_eq!(client.subscribe(), SUCCESS);
    assert_eq!(client.ask(UNSUBSCRIBE, &[number(1, 1), number(2, 4)]), SUCCESS);
    let mut client = Client::connect(server.pulsar(), "bob:hush-bob", CONNECTED);
    assert_eq!([client.produce(), client.subscribe()], [ERROR, ERROR]);
    Client::connect(server.pulsar(), "mallory:hush-guess", ERROR);

    let log = server.log();
    assert_trail(&log, &EXPECTED);
    assert_eq!(log.matches("create subscription s").count(), 1, "{log}");
    assert!(!log.contains("hush"), "{log}");
}
