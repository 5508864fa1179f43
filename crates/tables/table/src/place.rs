//! Where the tables of a node are. Opens the warehouse at its first use, and checks that the nodes of a cluster share a
//! directory: each leaves an empty file in it, and commits nothing before it has seen those of the others.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use thetis_catalog::Catalog;
use thetis_iceberg::{RestOptions, Warehouse};

use crate::{Context, Error, Settings};

/// Where the tables of a node are.
pub struct Place {
    open: Box<dyn Fn() -> Result<Warehouse, String> + Send + Sync>,
    directory: Option<PathBuf>,
    namespace: String,
    table_name: fn(&str) -> String,
    /// What tells an external catalog from others; `None` for the built-in one.
    pub(crate) external: Option<String>,
    is_shared: AtomicBool,
    pub(crate) context: OnceLock<Arc<Context>>,
}

impl Place {
    /// `open` is called when the first table needs it, until it succeeds. `directory` is one that several nodes must share.
    pub fn new(
        namespace: String,
        directory: Option<PathBuf>,
        open: impl Fn() -> Result<Warehouse, String> + Send + Sync + 'static,
    ) -> Place {
        Place {
            open: Box::new(open),
            directory,
            namespace,
            table_name: thetis_iceberg::table_name,
            external: None,
            is_shared: AtomicBool::new(false),
            context: OnceLock::new(),
        }
    }

    /// For an external catalog, which may have its own rule for the name of a topic's table.
    #[must_use]
    pub fn external(self, options: &RestOptions) -> Place {
        let RestOptions { url, warehouse, namespace, .. } = options;
        let catalog = format!("{url} {} {namespace}", warehouse.as_deref().unwrap_or_default());
        Place { table_name: options.table_names(), external: Some(catalog), ..self }
    }

    /// The name of a topic's table, with its namespace.
    pub(crate) fn table_of(&self, topic: &str) -> String {
        format!("{}.{}", self.namespace, (self.table_name)(topic))
    }

    pub(crate) fn open(
        &self,
        catalog: &Catalog,
        settings: &Settings,
    ) -> Result<&Arc<Context>, Error> {
        if let Some(context) = self.context.get() {
            return Ok(context);
        }
        let warehouse = (self.open)().map_err(Error::Unavailable)?;
        let seed = catalog.environment().entropy.next_u64();
        Ok(self.context.get_or_init(|| Context::new(warehouse, settings.clone(), seed)))
    }

    /// It passes once for the life of the process: a node that joins with another directory stops only its own commits.
    pub(crate) fn check_shared(&self, catalog: &Catalog, node: u32) -> Result<(), Error> {
        let Some(directory) = &self.directory else { return Ok(()) };
        let (marks, shown) = (directory.join("nodes"), directory.display());
        let mark = |node: u32| marks.join(node.to_string());
        // Another node may have removed it while this one was away.
        if !mark(node).exists() {
            std::fs::create_dir_all(&marks)
                .and_then(|()| std::fs::write(mark(node), []))
                .map_err(|error| Error::Unavailable(format!("cannot write to {shown}: {error}")))?;
        }
        if self.is_shared.load(Ordering::Relaxed) {
            return Ok(());
        }
        let view = catalog.view();
        if let Some(other) = view.nodes.keys().find(|it| !mark(**it).exists()) {
            return Err(Error::Unavailable(format!(
                "node {other} has not written to {shown}; set table.location to a bucket, or to a directory that all nodes share"
            )));
        }
        self.is_shared.store(true, Ordering::Relaxed);
        let has_left = |it: &u32| {
            !view.nodes.contains_key(it)
                && !view.shards.values().any(|shard| shard.replicas.contains(it))
        };
        let all = std::fs::read_dir(&marks).into_iter().flatten().flatten();
        for former in all.filter_map(|it| it.file_name().to_str()?.parse().ok()).filter(has_left) {
            // The next node that starts tries again.
            let _ = std::fs::remove_file(mark(former));
        }
        Ok(())
    }
}
