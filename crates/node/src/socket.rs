//! Binds listeners, chooses the hosts that they advertise and reads their certificates, with errors that name the setting to change.

use std::convert::Infallible;
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::task::Poll;
use std::time::Duration;

use thetis::SystemClock;
use thetis_net::tls::Tls;
use thetis_types::clock::Clock as _;
use tokio::net::TcpListener;
use tokio::time::sleep;

use crate::Error;
use crate::config::value::{Address, Listen, OptionalFile};
use crate::reload::Reloads;

/// How long clients wait for a node that starts, and then for it to close their connections.
const START_AWAITED_MAX: Duration = Duration::from_secs(3);
const TURN_AWAY_EVERY: Duration = Duration::from_millis(50);

/// Binds a listener if it has an address.
pub(crate) async fn bind_if(
    listen: &Listen,
    flag: &str,
) -> Result<Option<(TcpListener, SocketAddr)>, Error> {
    match listen {
        Listen::Off => Ok(None),
        Listen::At(address) => bind(address, flag).await.map(Some),
    }
}

/// Binds a listener, the flag being the one that chooses its address.
pub(crate) async fn bind(listen: &Address, flag: &str) -> Result<(TcpListener, SocketAddr), Error> {
    let bound = async {
        let listener = TcpListener::bind((listen.host.as_str(), listen.port)).await?;
        let address = listener.local_addr()?;
        Ok((listener, address))
    };
    bound.await.map_err(|error: std::io::Error| {
        let failure = Error::failed(format!("could not listen on {listen}: {error}"));
        failure.hint(match error.kind() {
            std::io::ErrorKind::AddrInUse => {
                format!("another process has the port; choose one with --{flag} HOST:PORT")
            }
            _ => format!("choose an address of this machine with --{flag} HOST:PORT"),
        })
    })
}

/// Closes the connections of `listeners` once a start has taken some seconds. A client that is kept waiting tries no other node.
pub(crate) async fn turn_away(listeners: &[&TcpListener]) -> Infallible {
    sleep(START_AWAITED_MAX).await;
    loop {
        poll_fn(|context| {
            for listener in listeners {
                while let Poll::Ready(Ok(_closed)) = listener.poll_accept(context) {}
            }
            Poll::Ready(())
        })
        .await;
        sleep(TURN_AWAY_EVERY).await;
    }
}

/// The host at which clients reach a listener. For one on all interfaces, that is the host of `kafka.advertised`.
pub(crate) fn host_of(bound: SocketAddr, kafka_host: &str) -> String {
    let host = bound.ip().to_string();
    if is_wildcard(&host) { kafka_host.to_owned() } else { host }
}

/// The `host` that the setting `key` advertises, or `other` if it stands for all interfaces. That is not refused, because
/// earlier releases start with it.
pub(crate) fn advertisable(key: &str, host: &str, other: &str) -> String {
    if !is_wildcard(host) {
        return host.to_owned();
    }
    tracing::warn!(
        "{key}: {host} is no address to connect to, so {other} is advertised; name a host that can be reached"
    );
    other.to_owned()
}

/// Resolvers also read `0` and `::ffff:0.0.0.0` as all interfaces.
fn is_wildcard(host: &str) -> bool {
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host.split('.').all(|it| it == "0") || ip.is_ok_and(|it| it.to_canonical().is_unspecified())
}

/// Which certificates a listener asks of its clients.
#[derive(Clone)]
pub(crate) enum ClientCertificates {
    None,
    /// One that an authority of this file has signed.
    Required(PathBuf),
    /// Such a one, or none.
    Optional(PathBuf),
}

/// A listener's certificate, if it has one. It follows the files while the node runs.
pub(crate) fn tls(
    reloads: &Reloads,
    listener: &str,
    (certificate, key): (&OptionalFile, &OptionalFile),
    clients: ClientCertificates,
) -> Result<Option<Tls>, Error> {
    let (OptionalFile(Some(certificate)), OptionalFile(Some(key))) = (certificate, key) else {
        return Ok(None);
    };
    let mut files = vec![certificate.as_path(), key];
    if let ClientCertificates::Required(path) | ClientCertificates::Optional(path) = &clients {
        files.push(path);
    }
    let read = {
        let (certificate, key, clients) = (certificate.clone(), key.clone(), clients.clone());
        move || read_tls(&certificate, &key, &clients)
    };
    let renewed = certificate.clone();
    let replace =
        move |in_use: &Tls, found: Tls| match (lapse(&found, &renewed), lapse(in_use, &renewed)) {
            (Some(why), None) => Err(Error::failed(why)),
            // Where the certificate in use is no better, the authorities may still have changed.
            (why, _) => {
                if let Some(why) = why {
                    tracing::warn!("{why}");
                }
                in_use.replace(&found);
                Ok(())
            }
        };
    let name = format!("the TLS files of {listener}");
    let tls = tokio::task::block_in_place(|| reloads.watch(&name, &files, read, replace))?;
    reloads.note_certificate(certificate, tls.clone());
    // The other listeners are of use, and a renewed certificate needs no restart.
    if let Some(why) = lapse(&tls, certificate) {
        tracing::warn!("clients of {listener} will refuse this node: {why}");
    }
    Ok(Some(tls))
}

fn read_tls(certificate: &Path, key: &Path, clients: &ClientCertificates) -> Result<Tls, Error> {
    let tls = Tls::from_files(certificate, key).and_then(|tls| match clients {
        ClientCertificates::None => Ok(tls),
        ClientCertificates::Required(authorities) => tls.asking_clients(authorities),
        ClientCertificates::Optional(authorities) => tls.accepting_certificates(authorities),
    });
    tls.map_err(|error| Error::failed(error.to_string()))
}

fn lapse(tls: &Tls, certificate: &Path) -> Option<String> {
    let why = tls.lapse(SystemClock::default().wall_ms())?;
    Some(format!("the certificate {} {why}", certificate.display()))
}
