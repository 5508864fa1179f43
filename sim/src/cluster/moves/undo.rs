//! Topics of one name that are deleted, replaced, restored and purged at random, while they move and faults strike. In the end
//! each one that nobody has tried to purge must come back with all its acknowledged records.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use thetis_catalog::config::UNDO_MS;
use thetis_catalog::{Catalog, Format, Restoring, TopicId, TopicSpec};
use thetis_types::{Offset, schedule};

use super::operators::{any_of, takes_record};
use crate::chance::{Tally, below, once_in};
use crate::cluster::applications::retry;
use crate::cluster::clients::Clients;
use crate::cluster::site::Site;

const NAME: &str = "undone";
const REPLACING: Restoring = Restoring { replaces: true, accepts_acls: false };

#[derive(Default)]
pub(super) struct Mistakes {
    created: Mutex<BTreeSet<TopicId>>,
    purged: Mutex<BTreeSet<TopicId>>,
}

impl Mistakes {
    pub(super) fn act(&self, catalog: &Catalog, clients: &Clients, tally: &Tally) -> Option<()> {
        let Some(topic) = catalog.get(NAME).filter(|_| !once_in(8)) else {
            return self.replace(catalog, tally);
        };
        for stream in topic.here() {
            clients.write(stream, 900);
            match below(4) {
                0 => drop(catalog.trimmer.delete_records(&topic, stream, stream.committed_end())),
                1 => drop(catalog.undo.restore_records(stream, Offset(0))),
                _ => {}
            }
        }
        if once_in(3) {
            let deleted = catalog.delete(NAME).ok()?;
            assert!(!deleted.here().any(takes_record), "a deleted topic takes a record");
        }
        Some(())
    }

    fn replace(&self, catalog: &Catalog, tally: &Tally) -> Option<()> {
        catalog.refresh_kept().ok()?;
        let Some(kept) = any_of(catalog.kept_topics()).filter(|_| !once_in(5)) else {
            let configs = [(UNDO_MS.to_owned(), "86400000".to_owned())].into();
            let topic = catalog
                .create(TopicSpec {
                    name: NAME.to_owned(),
                    partitions: 2,
                    format: Format::Kafka,
                    configs,
                })
                .ok()?;
            self.created.lock().insert(topic.id);
            return Some(());
        };
        if once_in(6) {
            self.purged.lock().insert(kept.topic.id);
            return catalog.undo.purge(&kept).ok();
        }
        let restored = catalog.undo.restore(&kept, REPLACING);
        schedule::note(format_args!("restore {}: {restored:?}", kept.topic.id));
        restored.ok().map(|_| tally.count("topic: restored"))
    }

    /// For a cluster that is whole. Leaves no kept topic.
    pub(super) fn check(&self, site: &Site, catalog: &Catalog) {
        let restorable = &*self.created.lock() - &*self.purged.lock();
        for id in restorable {
            let topic = retry("restore a deleted topic", || {
                let live = catalog.look(NAME).ok()?.filter(|it| it.id == id);
                // Real nodes hear of purges in their job `undo`, which does not run here.
                site.running().try_for_each(|node| node.catalog().refresh_kept()).ok()?;
                live.or_else(|| {
                    catalog
                        .undo
                        .restore(
                            &catalog
                                .kept_topic(NAME, id)
                                .expect("ACK-DURABLE: a deleted topic is not kept"),
                            REPLACING,
                        )
                        .ok()
                })
            });
            for partition in &topic.partitions {
                let find = || {
                    site.running().find_map(|node| {
                        let stream = node.catalog().stream(partition.id())?;
                        node.catalog().leadership.confirm_served(&stream).ok()?;
                        node.catalog()
                            .undo
                            .restore_records(&stream, Offset(0))
                            .ok()
                            .map(|()| stream)
                    })
                };
                site.shared.clients.check(retry("restore deleted records", find), find);
            }
        }
        retry("purge the deleted topics", || {
            catalog.refresh().and_then(|_| catalog.refresh_kept()).ok()?;
            catalog.kept_topics().iter().try_for_each(|it| catalog.undo.purge(it)).ok()?;
            site.running().try_for_each(|node| node.catalog().refresh_kept()).ok()
        });
    }
}
