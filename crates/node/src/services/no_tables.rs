//! Takes the place of `tables` in a build without that feature, and refuses its settings. The catalog refuses those of topics.

use thetis_admin::Backend;

use crate::Error;
use crate::config::settings::Settings;
use crate::service::{Context, Service};

pub(crate) fn check(settings: &Settings) -> Result<(), Error> {
    let of = |it: &Settings| {
        let times = [it.table_upkeep_interval, it.table_snapshot_age, it.table_orphan_age];
        let urls = [&it.table_catalog, &it.table_catalog_oauth_url].map(Clone::clone);
        let files = [
            &it.table_catalog_token_file,
            &it.table_catalog_credentials_file,
            &it.table_catalog_ca_file,
        ]
        .map(Clone::clone);
        let names = [
            &it.table_catalog_warehouse,
            &it.table_catalog_namespace,
            &it.table_catalog_oauth_scope,
            &it.table_catalog_signing_name,
            &it.table_catalog_signing_region,
        ]
        .map(Clone::clone);
        (
            it.table_location.clone(),
            it.table_memory,
            times,
            urls,
            files,
            names,
            it.table_catalog_timeout,
            it.table_catalog_vended_credentials,
        )
    };
    if Settings::with(&[]).is_ok_and(|defaults| of(&defaults) != of(settings)) {
        return Err(Error::settings("this program was built without tables")
            .hint("remove the settings table.*, or build it with the feature `tables`"));
    }
    Ok(())
}

#[derive(Clone)]
pub(crate) struct TableService;

impl TableService {
    pub(crate) fn open(_: &Context<'_>) -> Result<TableService, Error> {
        Ok(TableService)
    }

    pub(crate) fn add_to(self, backend: Backend) -> Backend {
        backend
    }
}

impl Service for TableService {}
