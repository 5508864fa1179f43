//! A way to a server that breaks connections in place of an answer.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::thread;

pub(crate) struct Relay {
    pub(crate) address: String,
    countdown: Arc<AtomicI64>,
}

impl Relay {
    pub(crate) fn start(server: &str) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let relay = Relay { address, countdown: Arc::new(AtomicI64::new(-1)) };
        let (server, countdown) = (server.to_owned(), relay.countdown.clone());
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(server) = TcpStream::connect(&server) else { return };
                let (from, to) = (client.try_clone().unwrap(), server.try_clone().unwrap());
                let countdown = countdown.clone();
                thread::spawn(move || requests(from, to));
                thread::spawn(move || {
                    let _ = answers(&server, &client, &countdown);
                    client.shutdown(Shutdown::Both)
                });
            }
        });
        relay
    }

    /// Lets so many answers pass, and loses the next; none if negative.
    pub(crate) fn lose_after(&self, answers: i64) {
        self.countdown.store(answers, Ordering::SeqCst);
    }
}

fn requests(mut from: TcpStream, mut to: TcpStream) -> std::io::Result<()> {
    to.set_nodelay(true)?;
    let _ = std::io::copy(&mut from, &mut to);
    to.shutdown(Shutdown::Both)
}

/// Passes frames of HTTP/2 on. A small answer has one of the type DATA.
fn answers(mut from: &TcpStream, mut to: &TcpStream, countdown: &AtomicI64) -> std::io::Result<()> {
    const DATA: u8 = 0;
    to.set_nodelay(true)?;
    loop {
        let mut head = [0; 9];
        from.read_exact(&mut head)?;
        let mut body = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        from.read_exact(&mut body)?;
        if head[3] == DATA && countdown.fetch_sub(1, Ordering::SeqCst) == 0 {
            return Ok(());
        }
        to.write_all(&[&head[..], &body].concat())?;
    }
}
