//! Batches on their way to a leader in another zone, through temporary objects. Owns both ends: gathering the batches of all
//! clients into few objects, and reading each object once however many requests it has.
//!
//! An object is deleted when the last request in it is answered or given up. A leader that reads it later refuses its request.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use thetis_stream::{Payer, Purpose, Staging};
use thetis_types::{StreamId, boxed};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use crate::relay::{StagedPlace, from_wire, to_wire};

/// Bytes that end the wait for more batches; one request may have more.
const OBJECT_BYTES: usize = 4 << 20;

/// Bytes of batches that wait for their objects, and as many of objects that were read. Producers wait beyond that.
const HELD_BYTES_MAX: usize = 64 << 20;

/// Objects that are being created at once.
const CREATES_MAX: usize = 8;

/// The bytes of each topic in a request, under its first partition. The topics share the cost of an object by them.
pub(crate) type Shares = Vec<(StreamId, u64)>;

/// The temporary objects of this node.
pub(crate) struct Stager {
    staging: Arc<Staging>,
    /// Bounded by `write_room`.
    waiting: mpsc::UnboundedSender<Waiting>,
    write_room: Arc<Semaphore>,
    read_room: Arc<Semaphore>,
    /// The sections in use, by object: each has one for this node.
    sections: Mutex<HashMap<String, Weak<Section>>>,
}

/// The batches of one request, before they are in an object.
struct Waiting {
    leader: u32,
    batches: Bytes,
    shares: Shares,
    stored: oneshot::Sender<Staged>,
    _room: OwnedSemaphorePermit,
}

/// The batches of one request, in an object that stays for as long as this does.
pub(crate) struct Staged {
    pub(crate) place: StagedPlace,
    _object: Arc<TemporaryObject>,
}

struct TemporaryObject {
    staging: Arc<Staging>,
    name: String,
    payer: Payer,
    runtime: Handle,
}

impl Drop for TemporaryObject {
    fn drop(&mut self) {
        let (staging, name) = (Arc::clone(&self.staging), std::mem::take(&mut self.name));
        let payer = self.payer.clone();
        self.runtime.spawn_blocking(move || {
            if let Err(error) = payer.pays(|| staging.delete(&name)) {
                tracing::debug!(%error, "a temporary object stays until it is collected");
            }
        });
    }
}

/// This node's part of an object.
pub(crate) struct Section {
    /// Closed without a value if the read has failed.
    bytes: watch::Receiver<Option<Bytes>>,
    _room: OwnedSemaphorePermit,
}

impl Stager {
    /// The first batch of an object waits `linger` for others. Needs a runtime.
    pub(crate) fn start(staging: Arc<Staging>, linger: Duration) -> Stager {
        let (waiting, arriving) = mpsc::unbounded_channel();
        tokio::spawn(boxed(gather(Arc::clone(&staging), linger, arriving)));
        let room = || Arc::new(Semaphore::new(HELD_BYTES_MAX));
        let sections = Mutex::default();
        Stager { staging, waiting, write_room: room(), read_room: room(), sections }
    }

    /// Has the batches of a request stored for `leader`. Waits for room, not for the object. The result is closed without a
    /// value if the store fails.
    pub(crate) async fn stage(
        &self,
        leader: u32,
        batches: &[Bytes],
        shares: Shares,
    ) -> oneshot::Receiver<Staged> {
        let _room = take_room(&self.write_room, batches.iter().map(Bytes::len).sum()).await;
        let (stored, staged) = oneshot::channel();
        // A copy: a slice would keep its whole request.
        let _ = self.waiting.send(Waiting {
            leader,
            batches: batches.concat().into(),
            shares,
            stored,
            _room,
        });
        staged
    }

    /// Begins to read the section that has `place`, unless it is read already. Waits for room, not for the store.
    /// The topics of its first request pay.
    pub(crate) async fn read(&self, place: &StagedPlace, shares: Shares) -> Arc<Section> {
        if let Some(section) = self.sections.lock().get(&place.object).and_then(Weak::upgrade) {
            return section;
        }
        let length = from_wire(place.section_bytes);
        let _room = take_room(&self.read_room, length).await;
        let mut sections = self.sections.lock();
        if let Some(section) = sections.get(&place.object).and_then(Weak::upgrade) {
            return section;
        }
        let (read, bytes) = watch::channel(None);
        let section = Arc::new(Section { bytes, _room });
        sections.retain(|_, section| section.strong_count() > 0);
        sections.insert(place.object.clone(), Arc::downgrade(&section));
        let (staging, object) = (Arc::clone(&self.staging), place.object.clone());
        let at = place.section_at.cast_unsigned();
        let read_section = move || staging.read(&object, at..at.saturating_add(length as u64));
        spawn_blocking(move || match Payer::new(Purpose::Staging, shares).pays(read_section) {
            Ok(bytes) => drop(read.send(Some(bytes))),
            Err(error) => tracing::warn!(%error, "batches of another zone could not be read"),
        });
        section
    }
}

impl Section {
    /// The batches at `place`; `None` if they cannot be read, or are damaged.
    pub(crate) async fn batches(&self, place: &StagedPlace) -> Option<Bytes> {
        let section = self.bytes.clone().wait_for(Option::is_some).await.ok()?.clone()?;
        let at = from_wire(place.at);
        let batches = section.slice_ref(section.get(at..at + from_wire(place.bytes))?);
        (thetis_types::crc::crc32c(&batches).cast_signed() == place.checksum).then_some(batches)
    }
}

/// More than all the room gets all of it.
async fn take_room(room: &Arc<Semaphore>, bytes: usize) -> OwnedSemaphorePermit {
    let bytes = u32::try_from(bytes.clamp(1, HELD_BYTES_MAX)).expect("the limit is below 4 GiB");
    Arc::clone(room).acquire_many_owned(bytes).await.expect("it is never closed")
}

/// Makes objects of what arrives, until the [`Stager`] is dropped.
async fn gather(
    staging: Arc<Staging>,
    linger: Duration,
    mut arriving: mpsc::UnboundedReceiver<Waiting>,
) {
    let creates = Arc::new(Semaphore::new(CREATES_MAX));
    while let Some(first) = arriving.recv().await {
        let due = Instant::now() + linger;
        let turn = Arc::clone(&creates).acquire_owned().await;
        let mut bytes = first.batches.len();
        let mut all = vec![first];
        while bytes < OBJECT_BYTES
            && let Ok(Some(next)) = timeout_at(due, arriving.recv()).await
        {
            bytes += next.batches.len();
            all.push(next);
        }
        let staging = Arc::clone(&staging);
        spawn_blocking(move || {
            store(staging, all);
            drop(turn);
        });
    }
}

/// Creates one object with a section for each leader. Blocks.
fn store(staging: Arc<Staging>, all: Vec<Waiting>) {
    let payer = Payer::new(Purpose::Staging, all.iter().flat_map(|it| &it.shares).copied());
    let mut sections: BTreeMap<u32, Vec<Waiting>> = BTreeMap::new();
    for waiting in all {
        sections.entry(waiting.leader).or_default().push(waiting);
    }
    let parts: Vec<Bytes> = sections.values().flatten().map(|it| it.batches.clone()).collect();
    let name = match payer.pays(|| staging.create(&parts)) {
        Ok(name) => name,
        Err(error) => {
            tracing::warn!(%error, "batches for other zones could not be stored");
            return;
        }
    };
    let object = Arc::new(TemporaryObject { staging, name, payer, runtime: Handle::current() });
    let mut section_at = 0;
    for section in sections.into_values() {
        let section_bytes = to_wire(section.iter().map(|it| it.batches.len()).sum());
        let mut at = 0;
        for Waiting { batches, stored, .. } in section {
            let place = StagedPlace {
                object: object.name.clone(),
                section_at,
                section_bytes,
                at: to_wire(at),
                bytes: to_wire(batches.len()),
                checksum: thetis_types::crc::crc32c(&batches).cast_signed(),
            };
            // Its client may be gone.
            let _ = stored.send(Staged { place, _object: Arc::clone(&object) });
            at += batches.len();
        }
        section_at += i64::from(section_bytes);
    }
}
