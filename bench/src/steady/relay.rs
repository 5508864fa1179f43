//! A TCP relay on loopback that delays all bytes, as a network between availability zones does. Knows no protocol.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use crate::figures::Watch;

const READ_BYTES_MAX: usize = 256 << 10;
/// With so many reads in transit, the sender has to wait.
const READS_IN_TRANSIT_MAX: usize = 64;

/// Returns an address that leads to `server` until this program ends.
pub(super) fn start(server: String, round_trip: Duration) -> io::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            // If the server does not listen yet, the client finds its connection closed.
            let _ignored = TcpStream::connect(&server).and_then(|server| {
                forward(client.try_clone()?, server.try_clone()?, round_trip / 2)?;
                forward(server, client, round_trip / 2)
            });
        }
    });
    Ok(address)
}

/// One thread reads while another waits, so the delays of successive messages overlap.
fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, in_transit) = mpsc::sync_channel(READS_IN_TRANSIT_MAX);
    thread::spawn(move || {
        let mut buffer = vec![0; READ_BYTES_MAX];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            if sender.send((Watch::default(), buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    });
    thread::spawn(move || {
        for (since_read, bytes) in in_transit {
            thread::sleep(delay.saturating_sub(since_read.elapsed()));
            if to.write_all(&bytes).is_err() {
                break;
            }
        }
        to.shutdown(Shutdown::Both)
    });
    Ok(())
}
