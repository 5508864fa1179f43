//! Binds listeners and reads their certificates, with errors that name the setting to change.

use std::net::SocketAddr;

use thetis_net::tls::Tls;
use tokio::net::TcpListener;

use crate::Error;
use crate::config::value::{Address, Listen, OptionalFile};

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

/// A listener's certificate, if it has one.
pub(crate) fn tls(certificate: &OptionalFile, key: &OptionalFile) -> Result<Option<Tls>, Error> {
    let (OptionalFile(Some(certificate)), OptionalFile(Some(key))) = (certificate, key) else {
        return Ok(None);
    };
    let tls = tokio::task::block_in_place(|| Tls::from_files(certificate, key));
    tls.map(Some).map_err(|error| Error::failed(error.to_string()))
}
