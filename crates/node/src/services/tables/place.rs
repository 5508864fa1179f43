//! From the settings to the storage and the catalog of tables.

use std::fmt::Display;
use std::sync::Arc;

use thetis::SystemClock;
use thetis_catalog::config::TABLE;
use thetis_catalog::{Catalog, Environment};
use thetis_iceberg::{RestOptions, Storage, Warehouse};
use thetis_table::Place;
use thetis_types::clock::Clock;

use super::calendar::TableCalendar;
use crate::config::settings::Settings;
use crate::config::table_location::TableLocation;
use crate::{Error, table_catalog};

const NO_PLACE: &str = "the cluster has no place for tables; on all nodes, set table.location to a bucket or to a directory that they share";

/// Refuses settings that cannot work. Sends and writes nothing.
pub(crate) fn check(settings: &Settings) -> Result<(), Error> {
    let refused = |why: &dyn Display| Error::settings(format!("table.location: {why}"));
    match (&settings.table_location, table_catalog::options(settings)?) {
        (None, _) => Ok(()),
        (Some(TableLocation::Directory(path)), _) => {
            crate::check::directory("table.location", path)
        }
        (Some(_), Some(foreign)) => foreign.check_bucket().map_err(|why| refused(&why)),
        (Some(bucket), None) => {
            let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
            storage(bucket, &clock).map(drop).map_err(|why| refused(&why))
        }
    }
}

/// The place for tables. If there is one, topics may ask for tables from now on.
pub(super) fn open(
    settings: &Settings,
    catalog: &Catalog,
    is_clustered: bool,
) -> Result<Place, Error> {
    let location = TableLocation::of(settings, is_clustered);
    let foreign = table_catalog::options(settings)?;
    // Such a catalog has its tables in buckets, which all nodes reach.
    let has_buckets = foreign.as_ref().is_some_and(|it| it.signing.is_some() || it.prefers_vended);
    let has_place = location.is_some() || has_buckets;
    catalog.setting_support.refuse(TABLE, (!has_place).then(|| NO_PLACE.to_owned()));
    let directory = match &location {
        Some(TableLocation::Directory(path)) => is_clustered.then(|| path.clone()),
        Some(TableLocation::Bucket(_)) | None => None,
    };
    let environment = catalog.environment().clone();
    let usable = foreign.clone().filter(|_| has_place);
    let calendar: Arc<dyn Clock> = Arc::new(TableCalendar::new(catalog));
    let open = move || warehouse(location.as_ref(), usable.clone(), &environment, calendar.clone());
    let place = Place::new(settings.table_catalog_namespace.clone(), directory, open);
    Ok(match &foreign {
        Some(options) => place.external(options),
        None => place,
    })
}

fn warehouse(
    location: Option<&TableLocation>,
    foreign: Option<RestOptions>,
    environment: &Environment,
    calendar: Arc<dyn Clock>,
) -> Result<Warehouse, String> {
    let Environment { meta, clock, entropy, .. } = environment.clone();
    match foreign {
        Some(options) => {
            Warehouse::rest(options, clock, calendar, entropy).map_err(|it| it.to_string())
        }
        None => {
            let storage = storage(location.ok_or(NO_PLACE)?, &clock)?;
            Ok(Warehouse::built_in(meta, storage, calendar, entropy))
        }
    }
}

fn storage(location: &TableLocation, clock: &Arc<dyn Clock>) -> Result<Storage, String> {
    let opened = match location {
        TableLocation::Directory(path) => Storage::directory(path, clock),
        TableLocation::Bucket(url) => {
            Storage::open(url, &thetis_object::Settings::default(), clock)
        }
    };
    opened.map_err(|error| error.to_string())
}
