//! Opens a catalog, loads its topics, and adds or removes the stores of shards.

use std::collections::BTreeSet;
use std::sync::Arc;

use thetis_object::ObjectStore;
use thetis_stream::{OpenReport, Store};
use thetis_types::{ShardId, planted};

use crate::bucket::Bucket;
use crate::restored::findings::RestoreFindings;
use crate::shards::Shards;
use crate::topics::ByName;
use crate::{
    Catalog, CatalogError, Change, Components, Defaults, Environment, Registry, View, restored,
    unbound,
};

impl Catalog {
    /// Loads all topics of a node that runs alone, and deletes the streams of topics that never got their name.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn open(store: Arc<Store>, defaults: Defaults) -> Result<Catalog, CatalogError> {
        let catalog = Catalog::open_unloaded(store, defaults, None)?;
        catalog.load()?;
        Ok(catalog)
    }

    /// [`Catalog::open`] without its topics, of which there may be very many, over a store that may have no streams
    /// yet: [`Registry::find`] finds them, and [`Catalog::load`] MUST be called next. What needs all topics waits until
    /// it has returned. Then `objects` know them, too, for when this machine is lost.
    ///
    /// # Errors
    /// The defaults of topics need an object store, and there is none.
    pub fn open_unloaded(
        store: Arc<Store>,
        defaults: Defaults,
        objects: Option<Arc<dyn ObjectStore>>,
    ) -> Result<Catalog, CatalogError> {
        let catalog = Catalog::new(Shards::alone(store), defaults)?;
        Ok(Catalog { objects, ..catalog })
    }

    fn new(mut shards: Shards, defaults: Defaults) -> Result<Catalog, CatalogError> {
        let restores = RestoreFindings::over(&mut shards.environment.meta);
        let components = Components::new(Arc::new(Registry::new(shards, defaults)?));
        Ok(Catalog { components, objects: None, restores })
    }

    /// Makes the streams of a store that is served from now on those that topics name, as topics want them.
    fn join(&self, store: &Store) -> Result<(), CatalogError> {
        let topics = self.list();
        // SUBTLE: after the topics. The record that keeps a topic is written before the topic is deleted.
        self.read_kept()?;
        unbound::abandon_unbound(&self.shards, store, &topics, self.kept_streams())?;
        topics.iter().for_each(|topic| self.keep_profile(topic));
        Ok(())
    }

    /// The catalog of a node that serves no stream yet.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn open_clustered(
        environment: Environment,
        defaults: Defaults,
    ) -> Result<Catalog, CatalogError> {
        let catalog = Catalog::new(Shards::none(environment, View::default()), defaults)?;
        catalog.load_topics()?;
        catalog.loading.end(true);
        catalog.moves.refresh_places()?;
        Ok(catalog)
    }

    /// Serves the streams of `store` from now on.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood; the streams are not served.
    pub fn serve(&self, store: Arc<Store>) -> Result<(), CatalogError> {
        let shard = store.limits().shard;
        let _act = self.acts.lock();
        // An earlier leader may have moved streams away. Places come first: one goes only after its topic.
        if !planted("move: a new leader does not reread places") {
            self.arrivals.read_places()?;
        }
        // What others have created since counts: its streams are in the store.
        if !planted("move: a new leader does not reread topics") {
            self.follow()?;
        }
        self.earlier_parts.share_calls(&store);
        self.shards.add(shard, store.clone());
        let served = self
            .reset_lost_positions(shard)
            .and_then(|()| self.place_anew(shard))
            .and_then(|()| restored::examine(self, &store))
            .and_then(|()| self.join(&store));
        if served.is_err() {
            self.shards.remove(shard);
            self.place_anew(shard)?;
        } else {
            self.arrivals.find_parts(&store);
        }
        self.notify(&Change::Moved);
        if let Err(error) = self.arrivals.apply_places() {
            tracing::warn!(%shard, %error, "partitions that have moved here are not served yet");
        }
        served
    }

    /// Serves the streams of a shard no more.
    pub fn leave(&self, shard: ShardId) -> Option<Arc<Store>> {
        let _act = self.acts.lock();
        let store = self.shards.remove(shard)?;
        self.arrivals.forget_parts(shard);
        if let Err(error) = self.place_anew(shard) {
            // It reads no metadata for streams that are elsewhere.
            tracing::error!(%error, %shard, "topics still refer to streams that have moved to another shard");
        }
        self.notify(&Change::Moved);
        Some(store)
    }

    /// Loads all topics that are not loaded yet, and their streams; deletes the streams of topics that never got their
    /// name. Others may use the catalog meanwhile.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood. Some topics may be missing.
    #[expect(clippy::mutable_key_type, reason = "the name of a topic never changes")]
    pub fn load(&self) -> Result<OpenReport, CatalogError> {
        let store = self.store();
        let loaded = store.load().map_err(CatalogError::from);
        let loaded = loaded.and_then(|report| self.load_topics().map(|()| report));
        let loaded = loaded.and_then(|report| {
            let _act = self.acts.lock();
            restored::examine(self, store).map(|()| report)
        });
        self.loading.end(loaded.is_ok());
        let report = loaded?;
        let _act = self.acts.lock();
        self.join(store)?;
        // The index grew in order, which leaves it half empty. Made at once it is full.
        let by_name: BTreeSet<ByName> = self.list().into_iter().map(ByName).collect();
        let grown = self.topics.write().replace_names(by_name);
        drop(grown);
        if let Some(objects) = &self.objects {
            self.bucket.get_or_init(|| Bucket::new(objects.clone(), self.list()));
        }
        Ok(report)
    }
}
