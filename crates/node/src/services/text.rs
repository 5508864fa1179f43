//! The service of the text protocol: its listener, and what the settings mean to it.

use std::net::SocketAddr;
use std::sync::Arc;

use thetis_input::secret;
use thetis_net::tls::Tls;
use thetis_text::Front;
use tokio::net::TcpListener;
use tokio::task::block_in_place;

use crate::Error;
use crate::config::settings::Settings;
use crate::config::value::OptionalFile;
use crate::reload::Reloads;
use crate::service::{Context, Listening, Protocol, Service};
use crate::socket::{ClientCertificates, bind_if, tls};
use crate::supervisor::Tasks;

/// The listener, bound.
pub(crate) struct Sockets {
    pub(crate) socket: TcpListener,
    pub(crate) bound: SocketAddr,
    tls: Option<Tls>,
    token: Option<String>,
}

impl Sockets {
    /// `None` if `text.listen` is empty.
    pub(crate) async fn bind(
        settings: &Settings,
        reloads: &Reloads,
    ) -> Result<Option<Sockets>, Error> {
        let Some((socket, bound)) = bind_if(&settings.text_listen, "text").await? else {
            return Ok(None);
        };
        let token = token(settings, reloads)?;
        let files = (&settings.text_tls_certificate_file, &settings.text_tls_key_file);
        let tls = tls(reloads, "the text listener", files, ClientCertificates::None)?;
        Ok(Some(Sockets { socket, bound, tls, token }))
    }

    pub(crate) fn open(self, context: &Context<'_>) -> Result<Text, Error> {
        let Sockets { socket, bound, tls, token } = self;
        let settings = thetis_text::Settings {
            address: bound.to_string(),
            node_id: context.storage.node().unsigned_abs(),
            token,
            authenticates: context.settings.text_authenticate,
            access: Some(context.access.clone()),
            clients: context.clients.clone(),
            tls,
            peers: context.peers.clone(),
            segment_records: context.settings.text_segment_records.into(),
            committed: Some(context.committed.clone()),
            ..thetis_text::Settings::default()
        };
        let server = block_in_place(|| Front::open(context.storage.catalog().clone(), settings))
            .map_err(|error| Error::failed(format!("the text service: {error}")))?;
        Ok(Text { server, socket: Some(socket), bound })
    }
}

pub(crate) struct Text {
    pub(crate) server: Arc<Front>,
    socket: Option<TcpListener>,
    bound: SocketAddr,
}

impl Service for Text {
    fn run(&mut self, tasks: &mut Tasks) {
        if let Some(socket) = self.socket.take() {
            tasks.listeners.push(Listening::new(Protocol::Text, "", self.bound));
            let served = thetis_text::serve(self.server.clone(), socket, tasks.stop());
            tasks.spawn("the text listener", served);
        }
    }

    fn close(&self) {
        self.server.close();
    }
}

/// What text clients must say.
pub(crate) fn token(settings: &Settings, reloads: &Reloads) -> Result<Option<String>, Error> {
    let OptionalFile(Some(path)) = &settings.text_token_file else { return Ok(None) };
    let file = path.clone();
    let read = move || {
        secret::token(&file, |warning| tracing::warn!("{warning}")).map_err(|error| {
            Error::failed(format!("text.token_file: {error}"))
                .hint("write one, such as: openssl rand -hex 32 > FILE")
        })
    };
    reloads.watch_fixed("text.token_file", path, read).map(Some)
}
