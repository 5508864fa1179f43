//! During a catch-up, a replica copies some sealed files from another follower while the leader stages the others. This
//! module is the replica's side of that. A fetched file is accepted only if every byte verifies against the leader's
//! description; otherwise the leader stages it. So the other follower need not be intact or up to date.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use thetis_journal::{Pace, Position, SealedFile};
use thetis_types::sync::Mutex;
use thetis_types::thread;

use crate::network::Network;
use crate::peer::Peer;
use crate::remote::Remotes;
use crate::replica::{Connection, Replica};
use crate::wire::{Fetch, Refusal, Response};

/// Fetches of one connection that are under way or not reported yet.
pub(crate) const FETCHES_MAX: usize = 2;

/// Bytes read and staged at once.
const STEP: u64 = 1 << 20;

/// For each fetched file, whether it was staged and verified; `None` while it is being copied.
type Outcomes = Mutex<BTreeMap<u64, Option<bool>>>;

/// The fetches of one connection. Dropping this ends them.
#[derive(Default)]
pub(crate) struct Fetches(Arc<Outcomes>);

impl Fetches {
    /// Begins to copy a file, in a thread of its own. `data` are those of the request.
    pub(crate) fn begin(
        &self,
        replica: &Arc<Replica>,
        connection: Connection,
        network: &Arc<dyn Network>,
        fetch: Fetch,
        data: &[u8],
    ) -> Result<(), Refusal> {
        let mut outcomes = self.0.lock();
        if outcomes.len() >= FETCHES_MAX || outcomes.insert(fetch.file, None).is_some() {
            let why = format!("at most {FETCHES_MAX} files are fetched at a time, each once");
            return Err(Refusal::failed(why));
        }
        drop(outcomes);
        let (replica, network) = (Arc::clone(replica), Arc::clone(network));
        let outcomes = Arc::downgrade(&self.0);
        let node = data.try_into().ok().map(u64::from_le_bytes);
        let from = Peer { node, address: fetch.from.clone() };
        let work = move || {
            let copied = copy(&replica, connection, network, from, &fetch, &outcomes);
            if let Some(outcomes) = outcomes.upgrade() {
                if let Err(why) = &copied {
                    let (shard, from) = (replica.shard(), &fetch.from);
                    tracing::info!(%shard, from, %why, "a file is left to the leader to copy");
                }
                outcomes.lock().insert(fetch.file, Some(copied.is_ok()));
            }
        };
        Ok(thread::Builder::new().name("mirror-fetch".into()).spawn(work).map(drop)?)
    }

    /// Takes the outcome of a fetch that has ended.
    pub(crate) fn take_ended(&self) -> Option<Response> {
        let mut outcomes = self.0.lock();
        let (file, is_sound) = outcomes.iter().find_map(|(file, it)| Some((*file, (*it)?)))?;
        outcomes.remove(&file);
        Some(Response::Fetched { file, is_sound })
    }
}

fn copy(
    replica: &Replica,
    connection: Connection,
    network: Arc<dyn Network>,
    from: Peer,
    fetch: &Fetch,
    wanted: &Weak<Outcomes>,
) -> Result<(), Refusal> {
    let &Fetch { file, len, sequence, id, crc, end, .. } = fetch;
    let remotes = Remotes { network, shard: replica.shard(), peers: vec![from] };
    let source = remotes.sources(sequence).pop();
    let mut source = source.ok_or_else(|| Refusal::failed("the other replica has no address"))?;
    let mut pace = Pace::new(&**replica.disk(), fetch.bytes_per_second);
    let mut at = 0;
    while at < len {
        if wanted.strong_count() == 0 {
            return Err(Refusal::failed("the leader's connection has ended"));
        }
        let bytes = STEP.min(len - at);
        let data = source.read(at, bytes)?;
        if data.len() as u64 != bytes {
            return Err(Refusal::failed("the other replica lacks the file, or its end"));
        }
        replica.stage(connection, file, len, at, &data, 0)?;
        at += bytes;
        pace.wait(&**replica.disk(), bytes);
    }
    replica.check_staged(file, &SealedFile { sequence, id, crc, end: Position(end) })
}
