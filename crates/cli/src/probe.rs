//! Finds out which protocol an address speaks, when a command did not get the response that it expects there.

use std::io::{self, Read as _, Write as _};
use std::time::Duration;

use thetis_net::{FIRST_BYTES, Protocol, Socket};
use thetis_node::config::value::Address;

use crate::exit::Failure;

/// How long each probe may take at most.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(2);

/// For a listener with TLS, when the command was given no certificate.
pub(crate) const TLS_CA_HINT: &str = "add --tls-ca FILE, the file being the server's certificate or the one of the \
                                      authority that signed it";

/// A ClientHello without content, which gets an alert.
const TLS_PROBE: &[u8] = &[22, 3, 1, 0, 4, 1, 0, 0, 0];

/// One for each protocol; most servers respond to more than their own, if only with an error.
const PROBES: [&[u8]; 4] = [
    // ApiVersions 0, number 1, of a client without a name.
    &[0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0xff, 0xff],
    b"\x05\0\0\0HELLO",
    TLS_PROBE,
    b"GET / HTTP/1.0\r\n\r\n",
];

/// The protocol that is spoken at an address, as far as it can be told.
fn protocol(address: &Address, wait: Duration) -> Option<Protocol> {
    let responds = |probe| Protocol::of(&ask(address, probe, wait).ok()?);
    match PROBES.into_iter().find_map(responds)? {
        // An HTTPS listener refuses everything but TLS in plain HTTP.
        Protocol::Http if responds(TLS_PROBE) == Some(Protocol::Tls) => Some(Protocol::Tls),
        found => Some(found),
    }
}

/// The first bytes of the response.
fn ask(address: &Address, probe: &[u8], wait: Duration) -> io::Result<Vec<u8>> {
    let mut socket = Socket::connect(&address.host, address.port, None)?;
    socket.set_timeouts(Some(wait), Some(wait))?;
    socket.write_all(probe)?;
    let mut first = vec![0; FIRST_BYTES];
    socket.read_exact(&mut first)?;
    Ok(first)
}

/// The failure of a command that speaks `wanted` at the address of something else, which `flag` names.
/// `None` when the protocol there cannot be told; `wait` is how long the user waits for any response.
pub(crate) fn wrong_listener(
    address: &Address,
    wanted: Protocol,
    flag: &str,
    wait: Duration,
) -> Option<Failure> {
    let found = protocol(address, wait.min(RESPONSE_WAIT_MAX)).filter(|found| *found != wanted)?;
    if found == Protocol::Tls {
        let failure = Failure::failed(format!("{address} accepts TLS alone"));
        return Some(failure.hint(TLS_CA_HINT));
    }
    let message = format!("the server at {address} does not speak {wanted}, but {found}");
    let (listener, setting) = match wanted {
        Protocol::Kafka => ("Kafka", "kafka.listen"),
        Protocol::Text => ("text", "text.listen"),
        Protocol::Http | Protocol::Tls => ("admin", "admin.listen"),
    };
    Some(Failure::failed(message).hint(format!(
        "name the {listener} listener of the node, its {setting}, with {flag} HOST:PORT"
    )))
}
