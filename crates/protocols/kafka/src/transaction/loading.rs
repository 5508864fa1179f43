//! State from the log.

use std::collections::BTreeMap;

use thetis_types::planted;

use super::{
    Coordinator, Settings, Slot, State, Step, Transaction, after, decode_key, decode_value, record,
};
use crate::coordinator::machine::{Now, Record};

/// A coordinator that is still reading its log.
#[derive(Debug)]
pub struct Loading {
    settings: Settings,
    transactions: BTreeMap<String, Transaction>,
}

impl Loading {
    /// An empty one.
    #[must_use]
    pub fn new(settings: Settings) -> Loading {
        Loading { settings, transactions: BTreeMap::new() }
    }

    /// Takes the next record of the log.
    ///
    /// # Errors
    /// When it is none; then nothing is taken over.
    pub fn replay(&mut self, record: &Record) -> Result<(), record::RecordError> {
        let id = decode_key(&record.key)?;
        match &record.value {
            Some(value) => drop(self.transactions.insert(id, decode_value(value)?)),
            None => drop(self.transactions.remove(&id)),
        }
        Ok(())
    }

    /// Ends the replay. What was decided and not carried out goes on with the first tick.
    #[must_use]
    pub fn start(self, now: Now) -> Coordinator {
        let mut coordinator = Coordinator { settings: self.settings, ..Coordinator::default() };
        for (id, transaction) in self.transactions {
            let step = match transaction.state.is_decided() {
                true if planted("transactions: a start takes markers for written") => {
                    Step::MustComplete
                }
                true => Step::MustMark,
                false => Step::Rests,
            };
            let left_ms = transaction.ends_ms().saturating_sub(now.believed_ms);
            let is_open = transaction.state == State::Ongoing;
            let ends = is_open.then(|| after(now, left_ms.min(transaction.timeout_ms.into())));
            let slot = Slot { durable: Some(transaction), step, ends, ..Slot::default() };
            coordinator.slots.insert(id.clone(), slot);
            coordinator.schedule(now, &id);
        }
        coordinator
    }
}
