//! Cleans up the logs that took part in a rewrite ([`crate::lane::Rewriting`]): the new ones and
//! the replaced ones. If no stream references such a log when the store opens, the log is
//! discarded. Other unreferenced logs are kept, because nothing proves that they are dead.

use std::collections::BTreeSet;

use thetis_meta::{Condition, KeyRange, Write, pages, write_all};
use thetis_wal::LogId;

use super::log_list::REWRITTEN;
use super::{OpenError, Store};

impl Store {
    /// Discards the unreferenced `logs` that took part in a rewrite, and returns the others.
    pub(super) fn discard_rewritten(&self, logs: Vec<LogId>) -> Result<Vec<LogId>, OpenError> {
        let mut unknown: BTreeSet<LogId> = logs.into_iter().collect();
        for page in pages(&*self.shared.meta, KeyRange::under(REWRITTEN.all())) {
            let mut gone = Vec::new();
            for item in page? {
                let Some(stream) = REWRITTEN.stream_of(&item.key) else { continue };
                let known = REWRITTEN.decode(&item.stored.value);
                let dead: Vec<LogId> =
                    known.into_iter().filter(|log| unknown.remove(log)).collect();
                for (_, engine) in self.shared.engines.all() {
                    dead.iter().for_each(|log| engine.log(*log, stream).discard());
                }
                if dead.is_empty() {
                    let its = Condition::Version(item.stored.version);
                    gone.push(Write::delete(item.key).only_if(its));
                }
            }
            write_all(&*self.shared.meta, gone)?;
        }
        Ok(unknown.into_iter().collect())
    }
}
