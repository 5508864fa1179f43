//! A name server for the hosts of a [`Network`], whose responses can be late or wrong. It knows no other names, and asks
//! no other server.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::os::unix::fs::PermissionsExt as _;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use tempfile::NamedTempFile;

use crate::network::{Host, Network};

const ADDRESS: &str = "127.0.2.1";
const PORT: u16 = 53;
// The parts of RFC 1035 that are used here.
const MESSAGE_BYTES_MAX: usize = 512;
const HEADER_BYTES: usize = 12;
const AUTHORITATIVE_RESPONSE: u16 = 0x8580;
const NO_SUCH_NAME: u16 = 3;
/// The type A and the class IN.
const IPV4: [u8; 4] = [0, 1, 0, 1];
const POINTER_TO_QUESTION: [u8; 2] = [0xc0, 12];
const TTL_S: u32 = 30;

/// It runs until the process ends.
pub struct NameServer {
    state: Arc<Mutex<State>>,
    resolv_conf: NamedTempFile,
}

#[derive(Default)]
struct State {
    addresses: BTreeMap<String, Ipv4Addr>,
    /// What one host gets for a name instead.
    stale: BTreeMap<(IpAddr, String), Ipv4Addr>,
    stale_responses: u64,
    delay: Duration,
    late_responses: u64,
}

impl NameServer {
    /// One for each network.
    #[must_use]
    pub fn start(_: &Network) -> NameServer {
        let socket = Arc::new(UdpSocket::bind((ADDRESS, PORT)).expect("the network is new"));
        let resolv_conf = NamedTempFile::new().expect("a temporary file can be made");
        std::fs::write(&resolv_conf, format!("nameserver {ADDRESS}\n")).expect("there is room");
        std::fs::set_permissions(&resolv_conf, Permissions::from_mode(0o644)).expect("it is ours");
        let state = Arc::default();
        let shared = Arc::clone(&state);
        thread::spawn(move || serve(&socket, &shared));
        NameServer { state, resolv_conf }
    }

    /// Gives a host a name. The nodes that are built for it afterwards ask this server.
    pub fn add(&self, name: &str, host: &mut Host) {
        self.state().addresses.insert(name.to_owned(), address_of(host));
        host.resolv_conf = Some(self.resolv_conf.path().to_owned());
    }

    /// From now on `asker` gets the address of `wrong` for this name.
    pub fn begin_stale(&self, asker: &Host, name: &str, wrong: &Host) {
        self.state().stale.insert((address_of(asker).into(), name.to_owned()), address_of(wrong));
    }

    /// Returns how many responses were wrong.
    #[must_use]
    pub fn end_stale(&self) -> u64 {
        self.state().stale.clear();
        std::mem::take(&mut self.state().stale_responses)
    }

    /// From now on each response takes so long.
    pub fn begin_delay(&self, delay: Duration) {
        self.state().delay = delay;
    }

    /// Returns how many responses were late.
    #[must_use]
    pub fn end_delay(&self) -> u64 {
        self.state().delay = Duration::ZERO;
        std::mem::take(&mut self.state().late_responses)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }
}

fn address_of(host: &Host) -> Ipv4Addr {
    host.address.parse().expect("a host has a numeric address")
}

fn serve(socket: &Arc<UdpSocket>, state: &Mutex<State>) {
    let mut query = [0; MESSAGE_BYTES_MAX];
    loop {
        let Ok((length, asker)) = socket.recv_from(&mut query) else { continue };
        let mut state = state.lock().expect("no holder panics");
        let Some(response) = state.respond(asker.ip(), &query[..length]) else { continue };
        let socket = Arc::clone(socket);
        // The asker may be cut off.
        let send = move || drop(socket.send_to(&response, asker));
        let delay = state.delay;
        if delay.is_zero() {
            send();
        } else {
            state.late_responses += 1;
            thread::spawn(move || {
                thread::sleep(delay);
                send();
            });
        }
    }
}

impl State {
    /// `None` if the query is malformed.
    fn respond(&mut self, asker: IpAddr, query: &[u8]) -> Option<Vec<u8>> {
        let mut labels = Vec::new();
        let mut at = HEADER_BYTES;
        while let length @ 1.. = usize::from(*query.get(at)?) {
            labels.push(String::from_utf8_lossy(query.get(at + 1..=at + length)?));
            at += 1 + length;
        }
        let question = query.get(HEADER_BYTES..=at + IPV4.len())?;
        let name = labels.join(".");
        let known = self.addresses.get(&name);
        let stale = self.stale.get(&(asker, name));
        let address = stale.or(known).filter(|_| question.ends_with(&IPV4));
        self.stale_responses += u64::from(stale.and(address).is_some());

        let flags = AUTHORITATIVE_RESPONSE | if known.is_some() { 0 } else { NO_SUCH_NAME };
        let id = u16::from_be_bytes([query[0], query[1]]);
        let header = [id, flags, 1, address.is_some().into(), 0, 0].map(u16::to_be_bytes);
        let mut response = [header.as_flattened(), question].concat();
        if let Some(address) = address {
            response.extend(POINTER_TO_QUESTION);
            response.extend(IPV4);
            response.extend(TTL_S.to_be_bytes());
            response.extend(4_u16.to_be_bytes());
            response.extend(address.octets());
        }
        Some(response)
    }
}
