//! Takes the place of `registry` in a build without that feature, and refuses its settings.

use crate::config::settings::Settings;
use crate::config::value::Listen;
use crate::reload::Reloads;
use crate::service::{Context, Service};
use crate::{Error, Process};

/// There never is such a listener.
pub(crate) enum Sockets {}

pub(crate) fn certificate(settings: &Settings, _: &Reloads) -> Result<(), Error> {
    let is_wanted = matches!(settings.registry_listen, Listen::At(_))
        || settings.registry_authenticate
        || settings.registry_tls_certificate_file.0.is_some();
    if is_wanted {
        return Err(Error::settings("this program was built without the schema registry")
            .hint("remove the settings registry.*, or build it with the feature `registry`"));
    }
    Ok(())
}

impl Sockets {
    pub(crate) async fn bind(
        settings: &Settings,
        _: &Process,
        reloads: &Reloads,
    ) -> Result<Option<Sockets>, Error> {
        certificate(settings, reloads).map(|()| None)
    }

    pub(crate) fn open(self, _: &Context<'_>, _: &str) -> Sockets {
        self
    }
}

impl Service for Sockets {}
