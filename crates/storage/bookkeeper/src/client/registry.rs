//! The metadata of a BookKeeper cluster: under which paths it has bookies, ledgers and their ids.

use prost::Message as _;

use super::ledger::RECORD_BYTES_MAX;
use super::records::Registration;
use super::url::host_and_port;
use super::{Error, Ledger};

/// A tree of values with versions. After an error, a change may have happened.
pub(super) trait Tree: Send + Sync {
    /// The current value and its version.
    fn get(&self, path: &str) -> Result<Option<(Vec<u8>, i64)>, Error>;
    /// The value that names the cluster. It is read first, and later calls go to a store that has it.
    fn adopt_marker(&self, path: &str) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.get(path)?.map(|(value, _)| value))
    }
    /// The names right below `path`.
    fn children(&self, path: &str) -> Result<Vec<String>, Error>;
    /// Replaces the value of this version, or creates one. Returns the new version; `None` if another value is there,
    /// which may be that of this call's own first try.
    fn put(&self, path: &str, value: &[u8], version: Option<i64>) -> Result<Option<i64>, Error>;
    /// Deletes a value, if it is there.
    fn delete(&self, path: &str) -> Result<(), Error>;
    /// The next number of the counter at `path`.
    fn count(&self, path: &str) -> Result<i64, Error>;
}

/// Ids below this have short paths, and come from the first counter.
const SHORT_IDS: i64 = i32::MAX as i64;

/// The node below the root under which Thetis keeps its own. BookKeeper passes over names that begin with `ID-` when it
/// looks for ledgers, and deletes them with the cluster.
const OWN_NODE: &str = "ID-thetis";

/// BookKeeper's own ids of clusters have 36.
const INSTANCE_CHARS_MAX: usize = 64;

pub(crate) struct Registry {
    tree: Box<dyn Tree>,
    root: String,
    /// The id of the cluster.
    pub(super) instance: String,
    /// Whether small ids have long paths, too.
    is_long: bool,
}

impl Registry {
    pub(super) fn open(tree: Box<dyn Tree>, root: &str) -> Result<Registry, Error> {
        let Some(instance) = tree.adopt_marker(&format!("{root}/INSTANCEID"))? else {
            return Err(Error::Invalid(format!(
                "there is no BookKeeper cluster under {root}; take the address from metadataServiceUri of a bookie. A chroot is part of the path: /CHROOT/ledgers"
            )));
        };
        let instance =
            String::from_utf8_lossy(&instance).chars().take(INSTANCE_CHARS_MAX).collect();
        // Pulsar's driver writes none.
        let (layout, _) =
            tree.get(&format!("{root}/LAYOUT"))?.unwrap_or(("Hierarchical".into(), 0));
        let layout = String::from_utf8_lossy(&layout);
        if !layout.contains("Hierarchical") && !layout.contains("PulsarLedgerManager") {
            return Err(Error::Invalid(format!(
                "the cluster has the layout {layout:?}; only hierarchical ones are supported"
            )));
        }
        let is_long = layout.contains("LongHierarchical");
        Ok(Registry { tree, root: root.to_owned(), instance, is_long })
    }

    /// The names of the writable bookies.
    pub(super) fn bookies(&self) -> Result<Vec<String>, Error> {
        let mut names = self.tree.children(&format!("{}/available", self.root))?;
        names.retain(|name| name != "readonly");
        Ok(names)
    }

    /// The names of the bookies that take no new entries, as a rule because they are full.
    pub(super) fn read_only_bookies(&self) -> Result<Vec<String>, Error> {
        self.tree.children(&format!("{}/available/readonly", self.root))
    }

    /// The node in which Apache Pulsar keeps the racks of bookies. It stands beside the root.
    pub(super) fn racks_of_pulsar(&self) -> Result<Vec<u8>, Error> {
        let (parent, _) = self.root.rsplit_once('/').unwrap_or_default();
        Ok(self.tree.get(&format!("{parent}/bookies"))?.unwrap_or_default().0)
    }

    /// Where a bookie listens. Most are named by that, but one that has moved keeps its name.
    pub(super) fn address(&self, name: &str) -> Result<(String, u16), Error> {
        let mut may_be_registered = false;
        let registered = ["available", "available/readonly"].into_iter().find_map(|list| {
            let found = self.tree.get(&format!("{}/{list}/{name}", self.root));
            may_be_registered |= !matches!(found, Ok(None));
            let (value, _) = found.ok()??;
            let value = Some(&*value).filter(|it| it.len() <= RECORD_BYTES_MAX)?;
            let mut endpoints = Registration::decode(value).ok()?.endpoints.into_iter();
            let endpoint = endpoints.find(|endpoint| endpoint.protocol == "bookie-rpc")?;
            Some((endpoint.host, endpoint.port.try_into().ok()?))
        });
        // A bookie of another cluster may have the address of one that is gone.
        registered
            .or_else(|| host_and_port(name).filter(|_| may_be_registered))
            .ok_or_else(|| Error::Away("it is not registered".into()))
    }

    pub(super) fn new_id(&self) -> Result<i64, Error> {
        let root = &self.root;
        // A cluster that has used up one counter goes on with another, whose name has the upper half of the ids.
        let counters = self.tree.children(&format!("{root}/idgen-long"))?;
        let upper = counters
            .iter()
            .filter_map(|name| name.strip_prefix("HOB-")?.parse::<i32>().ok())
            .filter(|it| *it >= 0)
            .max();
        let lower = self.tree.count(&match upper {
            Some(upper) => format!("{root}/idgen-long/HOB-{upper:010}"),
            None => format!("{root}/idgen"),
        })?;
        if !(0..SHORT_IDS).contains(&lower) {
            return Err(Error::Away(
                "BookKeeper's counter of ledgers is used up; `bookkeeper shell simpletest` begins the next one".into(),
            ));
        }
        Ok(i64::from(upper.unwrap_or(0)) << 32 | lower)
    }

    fn path(&self, id: i64) -> String {
        let digits = format!("{id:019}");
        let first = match self.is_long || id >= SHORT_IDS {
            true => format!("{}/{}/{}", &digits[..3], &digits[3..7], &digits[7..11]),
            false => digits[9..11].to_owned(),
        };
        format!("{}/{first}/{}/L{}", self.root, &digits[11..15], &digits[15..])
    }

    pub(super) fn ledger(&self, id: i64) -> Result<Ledger, Error> {
        let (value, version) = self.tree.get(&self.path(id))?.ok_or(Error::NoLedger(id))?;
        Ledger::decode(id, &value, version)
    }

    /// Stores a ledger that was changed; false if another change came first.
    pub(super) fn save(&self, ledger: &mut Ledger) -> Result<bool, Error> {
        let (path, value) = (self.path(ledger.id), ledger.encode());
        let version = match self.tree.put(&path, &value, ledger.version)? {
            // The first try may have been made, and its answer lost.
            None => self.tree.get(&path)?.filter(|(it, _)| *it == value).map(|(_, it)| it),
            version => version,
        };
        ledger.version = version.or(ledger.version);
        Ok(version.is_some())
    }

    pub(super) fn delete(&self, id: i64) -> Result<(), Error> {
        self.tree.delete(&self.path(id))
    }

    /// The whole path of one of Thetis's own nodes. The calls below are those of [`Tree`] for such nodes.
    pub(crate) fn own_path(&self, path: &str) -> String {
        format!("{}/{OWN_NODE}/{path}", self.root)
    }

    pub(crate) fn own_get(&self, path: &str) -> Result<Option<(Vec<u8>, i64)>, Error> {
        self.tree.get(&self.own_path(path))
    }

    pub(crate) fn own_children(&self, path: &str) -> Result<Vec<String>, Error> {
        self.tree.children(&self.own_path(path))
    }

    pub(crate) fn own_put(
        &self,
        path: &str,
        value: &[u8],
        version: Option<i64>,
    ) -> Result<Option<i64>, Error> {
        self.tree.put(&self.own_path(path), value, version)
    }

    pub(crate) fn own_delete(&self, path: &str) -> Result<(), Error> {
        self.tree.delete(&self.own_path(path))
    }
}
