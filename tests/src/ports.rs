//! Ports for the servers of tests. Owns that no two get the same.

use std::net::{SocketAddr, UdpSocket};
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};

/// Where servers listen. The kernel gives out ports from 32768 on: to whoever connects, and to the next
/// listener that does not mind which.
const PORTS: Range<u32> = 10_000..32_000;
/// How far apart the first ports of two processes with neighbouring numbers are.
const PORTS_APART: u32 = 401;

/// A loopback address with a port that is free now, and that no other test is given as long as this process lives. Port 0
/// would not do: the kernel could give the port away while its server is restarted.
///
/// # Panics
/// When all ports are taken.
#[must_use]
pub fn free_address() -> String {
    static GIVEN: AtomicU32 = AtomicU32::new(0);
    // Two processes with tests at the same time begin at different ports.
    let begin = std::process::id().wrapping_mul(PORTS_APART);
    for _ in PORTS {
        let number = begin.wrapping_add(GIVEN.fetch_add(1, Ordering::Relaxed));
        let port = PORTS.start + number % (PORTS.end - PORTS.start);
        let address = format!("127.0.0.1:{port}");
        // Every test process first takes the UDP port of the same number, and holds it until it ends.
        if let Ok(reservation) = UdpSocket::bind(&address)
            && can_bind(&address)
        {
            std::mem::forget(reservation);
            return address;
        }
    }
    panic!("no port of {PORTS:?} is free");
}

/// Whether a server could listen there. The probe itself does not listen: a program that another thread is starting holds a
/// copy of it for a moment, and would keep the server out.
fn can_bind(address: &str) -> bool {
    let address: SocketAddr = address.parse().expect("it was made of numbers");
    let probe = socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None);
    let probe = probe.expect("a socket can be made");
    sockopt::set_socket_reuseaddr(&probe, true).and_then(|()| bind(&probe, &address)).is_ok()
}
