//! A catalog with the storage of its tables: finding, creating and forgetting the table of a topic.

use std::sync::Arc;

use thetis_meta::MetaStore;
use thetis_types::clock::{Clock, Entropy};

use crate::catalog::built_in::BuiltIn;
use crate::catalog::rest::Rest;
use crate::catalog::{Catalog, TOPIC};
use crate::manifest::cache::Cache;
use crate::manifest::list::Manifest;
use crate::{
    Error, LiveFile, PartitionField, Properties, RestOptions, Schema, Storage, Table, table_name,
};

/// What a table begins with.
#[derive(Clone, Debug, Default)]
pub struct NewTable {
    /// Its columns. A foreign catalog gives them new ids.
    pub schema: Schema,
    /// How it is partitioned.
    pub partition_fields: Vec<PartitionField>,
    /// Its properties.
    pub properties: Properties,
}

/// The tables of one catalog. Clones share it.
#[derive(Clone)]
pub struct Warehouse(pub(crate) Arc<Shared>);

pub(crate) struct Shared {
    pub(crate) catalog: Box<dyn Catalog>,
    pub(crate) table_name: fn(&str) -> String,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) lists: Cache<Manifest>,
    pub(crate) manifests: Cache<LiveFile>,
}

impl Warehouse {
    /// With the built-in catalog in `meta`.
    #[must_use]
    pub fn built_in(
        meta: Arc<dyn MetaStore>,
        storage: Storage,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Warehouse {
        let catalog = BuiltIn::new(meta, storage, clock.clone(), entropy.clone());
        Warehouse::new(Box::new(catalog), table_name, clock, entropy)
    }

    /// With a foreign catalog, which chooses where tables are. Sends nothing yet. `calendar` dates and expires snapshots, and
    /// `clock` is for requests and their credentials.
    ///
    /// # Errors
    /// An address, the file of authorities or the credentials for signatures cannot be used.
    pub fn rest(
        options: RestOptions,
        clock: Arc<dyn Clock>,
        calendar: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Warehouse, Error> {
        let table_name = options.table_names();
        let catalog = Rest::new(options, clock, entropy.clone())?;
        Ok(Warehouse::new(Box::new(catalog), table_name, calendar, entropy))
    }

    fn new(
        catalog: Box<dyn Catalog>,
        table_name: fn(&str) -> String,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Self {
        let (lists, manifests) = (Cache::new(), Cache::new());
        Warehouse(Arc::new(Shared { catalog, table_name, clock, entropy, lists, manifests }))
    }

    /// The table of `topic`.
    ///
    /// # Errors
    /// It cannot be read, or another table has its name.
    pub fn load(&self, topic: &str) -> Result<Option<Table>, Error> {
        let name = (self.0.table_name)(topic);
        let state = self.0.catalog.load(&name, None)?;
        match state.map(|state| Table { shared: self.0.clone(), state }) {
            Some(table) if table.property(TOPIC) != Some(topic) => Err(Error::Taken(name)),
            table => Ok(table),
        }
    }

    /// The table of `topic`, which is created unless it exists.
    ///
    /// # Errors
    /// It may have been created; call again.
    pub fn create(&self, topic: &str, new: &NewTable) -> Result<Table, Error> {
        let (name, mut new) = ((self.0.table_name)(topic), new.clone());
        new.properties.insert(TOPIC.to_owned(), topic.to_owned());
        self.0.catalog.create(&name, &new)?;
        self.load(topic)?.ok_or(Error::Gone(name))
    }

    /// Takes the table of `topic` out of the catalog, and says whether there was one. Its files stay.
    ///
    /// # Errors
    /// It may have been removed; call again.
    pub fn remove(&self, topic: &str) -> Result<bool, Error> {
        self.0.catalog.remove(&(self.0.table_name)(topic), topic, false)
    }
}
