//! BookKeeper's own formats: the metadata of a ledger (version 3), and the envelope of an entry. No I/O.

use std::collections::BTreeSet;

use bytes::{Buf as _, BufMut as _, Bytes};
use prost::Message as _;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use super::records::{Fragment, Label, Metadata};
use super::url::ENSEMBLE_MAX;
use super::{Error, Url};

const PREAMBLE: &[u8] = b"BookieMetadataFormatVersion\t3\n";
/// Bytes of a ledger's metadata or a bookie's registration: more than ZooKeeper and etcd store by default.
pub(super) const RECORD_BYTES_MAX: usize = 2 << 20;
/// The custom metadata of a closed ledger whose bookies were all seen to have their entries.
const REPLICATED: &str = "thetis-replicated";
const OPEN: i32 = 1;
const IN_RECOVERY: i32 = 2;
const CLOSED: i32 = 3;
const CRC32C: i32 = 3;
/// Ledger, entry, last confirmed entry and length; the checksum follows.
const ENTRY_HEADER_BYTES: usize = 32;

/// What metadata said of a ledger at one time.
#[derive(Clone, Debug, PartialEq)]
pub struct Ledger {
    /// Its id.
    pub id: i64,
    /// Of the record; none before it is stored.
    pub(super) version: Option<i64>,
    metadata: Metadata,
    /// What bookies ask of a client that writes or fences.
    pub(super) key: Bytes,
}

/// An entry whose checksum is right.
#[derive(Debug)]
pub struct Entry {
    /// Its id.
    pub id: i64,
    /// The last entry that was acknowledged when this one was sent. In a copy that BookKeeper's repair has made, it
    /// may be this entry or a later one.
    pub confirmed: i64,
    /// Bytes of the ledger up to the end of this entry.
    pub length: u64,
    /// What the writer gave.
    pub data: Bytes,
}

impl Ledger {
    pub(super) fn new(
        id: i64,
        bookies: Vec<String>,
        url: &Url,
        labels: &[(&str, &str)],
        now_ms: i64,
        password: u64,
    ) -> Ledger {
        let metadata = Metadata {
            ensemble_size: bookies.len() as u64,
            write_quorum: url.write_quorum.min(bookies.len()) as u64,
            ack_quorum: url.ack_quorum as u64,
            last_entry: -1,
            state: OPEN,
            fragments: vec![Fragment { bookies, first: 0 }],
            digest: CRC32C,
            // So a bookie takes no entry for another ledger with the same id.
            password: password.to_string().into(),
            created_ms: Some(now_ms),
            labels: labels
                .iter()
                .map(|&(name, value)| Label { name: name.into(), value: value.to_owned().into() })
                .collect(),
            ..Metadata::default()
        };
        Ledger::of(id, None, metadata)
    }

    fn of(id: i64, version: Option<i64>, metadata: Metadata) -> Ledger {
        let key = digest(&SHA1_FOR_LEGACY_USE_ONLY, &[b"ledger", &*metadata.password].concat());
        Ledger { id, version, metadata, key: Bytes::copy_from_slice(key.as_ref()) }
    }

    /// Whether metadata has changed since `other`, which is the same ledger.
    pub(crate) fn is_newer_than(&self, other: &Ledger) -> bool {
        self.version > other.version
    }

    /// The ledger whose record has this value and version.
    ///
    /// # Errors
    /// It is no such record, or the ledger has another checksum than CRC32C.
    pub fn decode(id: i64, value: &[u8], version: i64) -> Result<Ledger, Error> {
        let bad = |why| Error::Invalid(format!("ledger {id} cannot be used: {why}"));
        let message = value
            .strip_prefix(PREAMBLE)
            .ok_or_else(|| bad("its metadata does not have version 3"))?;
        if message.len() > RECORD_BYTES_MAX {
            return Err(bad("its metadata has more than 2 MiB"));
        }
        let metadata = Metadata::decode_length_delimited(message).ok().filter(|it| {
            [1, it.ack_quorum, it.write_quorum, it.ensemble_size, ENSEMBLE_MAX as u64].is_sorted()
                && it.fragments.first().is_some_and(|first| first.first == 0)
                && it.fragments.is_sorted_by_key(|fragment| fragment.first)
                && it
                    .fragments
                    .iter()
                    .all(|fragment| fragment.bookies.len() as u64 == it.ensemble_size)
        });
        let metadata = metadata.ok_or_else(|| bad("its metadata is damaged"))?;
        if metadata.digest != CRC32C {
            return Err(bad("its digest is not CRC32C"));
        }
        Ok(Ledger::of(id, Some(version), metadata))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        [PREAMBLE, &self.metadata.encode_length_delimited_to_vec()].concat()
    }

    /// A value of its custom metadata.
    #[must_use]
    pub fn label(&self, name: &str) -> Option<&[u8]> {
        self.metadata.labels.iter().find(|label| label.name == name).map(|label| &*label.value)
    }

    pub(super) fn add_label(&mut self, name: &str, value: &str) {
        self.metadata.labels.push(Label { name: name.into(), value: value.to_owned().into() });
    }

    /// Whether all its bookies were seen to have their entries.
    pub(super) fn is_replicated(&self) -> bool {
        self.label(REPLICATED).is_some()
    }

    /// Whether it is closed, and each bookie is known to have had its entries.
    pub(crate) fn was_complete(&self) -> bool {
        self.is_replicated()
            || (self.entries().is_some() && self.write_quorum() == self.ack_quorum())
    }

    pub(super) fn mark_replicated(&mut self) {
        if !self.is_replicated() {
            self.add_label(REPLICATED, "true");
        }
    }

    /// The bookies of all its ensembles.
    #[must_use]
    pub fn bookies(&self) -> BTreeSet<String> {
        self.metadata.fragments.iter().flat_map(|it| it.bookies.iter().cloned()).collect()
    }

    /// How many bookies each entry is sent to.
    pub(crate) fn write_quorum(&self) -> usize {
        usize::try_from(self.metadata.write_quorum).expect("it is at most ENSEMBLE_MAX")
    }

    /// The last entries of each ensemble of a closed ledger: so many that each of its bookies should have one.
    pub(super) fn last_entries(&self) -> Vec<i64> {
        let Metadata { fragments, ensemble_size, write_quorum, .. } = &self.metadata;
        let (count, needed) =
            (self.entries().unwrap_or(0), (ensemble_size - write_quorum).cast_signed() + 1);
        let ends = fragments.iter().skip(1).map(|next| next.first.min(count)).chain([count]);
        fragments
            .iter()
            .zip(ends)
            .flat_map(|(it, end)| it.first.max(end.saturating_sub(needed))..end)
            .collect()
    }

    /// Replaces each ensemble by what `mended` makes of it, and raises the write quorum up to `write_quorum`.
    ///
    /// An ensemble may grow only if every entry then goes to all its bookies. Otherwise entries would change their places.
    pub(super) fn mend(&mut self, write_quorum: usize, mended: impl Fn(&[String]) -> Vec<String>) {
        let fragments = &mut self.metadata.fragments;
        fragments.iter_mut().for_each(|it| it.bookies = mended(&it.bookies));
        let size =
            fragments.iter().map(|it| it.bookies.len()).min().expect("a ledger has a fragment");
        fragments.iter_mut().for_each(|it| it.bookies.truncate(size));
        self.metadata.ensemble_size = size as u64;
        self.metadata.write_quorum = self.write_quorum().max(write_quorum.min(size)) as u64;
    }

    /// Whether `mended` expects no other entries on `bookie` than this ledger does.
    pub(super) fn has_same_entries_on(&self, mended: &Ledger, bookie: &String) -> bool {
        let has_all = self.metadata.write_quorum == self.metadata.ensemble_size;
        let mut fragments = self.metadata.fragments.iter().zip(&mended.metadata.fragments);
        (has_all || self.write_quorum() == mended.write_quorum())
            && fragments
                .all(|(old, new)| old.bookies.contains(bookie) || !new.bookies.contains(bookie))
    }

    /// Whether each entry of the last ensemble has an ack quorum among the bookies that `counts`.
    pub(super) fn has_quorum(&self, counts: impl Fn(&str) -> bool) -> bool {
        let (first, ensemble) = self.ensemble();
        let counted = |entry| self.write_set(entry).into_iter().filter(|it| counts(it)).count();
        (first..).take(ensemble.len()).all(|entry| counted(entry) >= self.ack_quorum())
    }

    /// How many entries it has, once it is closed.
    #[must_use]
    pub fn entries(&self) -> Option<i64> {
        (self.metadata.state == CLOSED).then_some(self.metadata.last_entry.saturating_add(1))
    }

    /// The first entry of its last ensemble, and that ensemble.
    #[must_use]
    pub fn ensemble(&self) -> (i64, &[String]) {
        let last = self.metadata.fragments.last().expect("a ledger has a fragment");
        (last.first, &last.bookies)
    }

    /// Whether both describe one ledger. A cluster that was set up again gives out the same ids.
    pub(super) fn is_same(&self, other: &Ledger) -> bool {
        let has_label = |it: &Label| other.label(&it.name) == Some(&*it.value);
        self.metadata.labels.iter().all(has_label)
    }

    pub(super) fn is_open(&self) -> bool {
        self.metadata.state == OPEN
    }

    pub(super) fn is_in_recovery(&self) -> bool {
        self.metadata.state == IN_RECOVERY
    }

    /// The same, but requests for it set no fence. For reading only.
    pub(super) fn without_fencing(&self) -> Ledger {
        Ledger { metadata: Metadata { state: OPEN, ..self.metadata.clone() }, ..self.clone() }
    }

    pub(super) fn begin_recovery(&mut self) {
        self.metadata.state = IN_RECOVERY;
    }

    pub(super) fn close(&mut self, entries: i64, length: u64) {
        (self.metadata.state, self.metadata.last_entry, self.metadata.length) =
            (CLOSED, entries - 1, length);
    }

    /// The entries from `first` on go to `bookies`.
    pub(super) fn change_ensemble(&mut self, first: i64, bookies: Vec<String>) {
        self.metadata.fragments.retain(|fragment| fragment.first < first);
        self.metadata.fragments.push(Fragment { bookies, first });
    }

    pub(super) fn ack_quorum(&self) -> usize {
        usize::try_from(self.metadata.ack_quorum).expect("it is at most ENSEMBLE_MAX")
    }

    /// The bookies that an entry is sent to.
    pub(super) fn write_set(&self, entry: i64) -> Vec<&str> {
        let Metadata { fragments, write_quorum, ensemble_size, .. } = &self.metadata;
        let fragment = fragments.iter().rfind(|it| it.first <= entry).unwrap_or(&fragments[0]);
        let places = (0..*write_quorum).map(|step| (entry.unsigned_abs() + step) % ensemble_size);
        places
            .filter_map(|place| Some(fragment.bookies[usize::try_from(place).ok()?].as_str()))
            .collect()
    }

    /// An entry as bookies store it.
    pub(super) fn wrap(&self, entry: &Entry) -> Bytes {
        let mut body = Vec::with_capacity(ENTRY_HEADER_BYTES + 4 + entry.data.len());
        [self.id, entry.id, entry.confirmed].into_iter().for_each(|number| body.put_i64(number));
        body.put_u64(entry.length);
        body.put_u32(thetis_types::crc::crc32c_append(
            thetis_types::crc::crc32c(&body),
            &entry.data,
        ));
        body.put_slice(&entry.data);
        body.into()
    }

    /// The entry that a bookie has sent, unless it is damaged or of another ledger.
    #[must_use]
    pub fn verify(&self, mut body: Bytes) -> Option<Entry> {
        let header = thetis_types::crc::crc32c(body.get(..ENTRY_HEADER_BYTES)?);
        let (ledger, id, confirmed, length) =
            (body.get_i64(), body.get_i64(), body.get_i64(), body.get_u64());
        let is_whole = body.try_get_u32().ok()? == thetis_types::crc::crc32c_append(header, &body);
        (is_whole && ledger == self.id).then_some(Entry { id, confirmed, length, data: body })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ledger() -> Ledger {
        let url = "zk://a:1/l?write_quorum=2".parse().unwrap();
        Ledger::new(7, ["a", "b", "c"].map(String::from).into(), &url, &[], 0, 0)
    }

    #[test]
    fn entries_go_round_the_ensemble_of_their_time() {
        let mut ledger = ledger();
        ledger.change_ensemble(3, ["x", "b", "c"].map(String::from).into());
        ledger.change_ensemble(3, ["d", "b", "c"].map(String::from).into());
        let ledger = Ledger::decode(7, &ledger.encode(), 0).unwrap();
        assert_eq!(
            [0, 2, 3, 5].map(|entry| ledger.write_set(entry).concat()),
            ["ab", "ca", "db", "cd"]
        );
    }

    #[test]
    fn more_replicas_leave_each_entry_where_it_is() {
        for (write_quorum, more) in [(3, ""), (4, "d"), (5, "de")] {
            let (old, mut new) = (ledger(), ledger());
            new.mend(write_quorum, |it| {
                it.iter().cloned().chain(more.chars().map(String::from)).collect()
            });
            let new = Ledger::decode(7, &new.encode(), 0).unwrap();
            for entry in 0..12 {
                let now = new.write_set(entry);
                assert!(
                    now.len() == write_quorum
                        && old.write_set(entry).iter().all(|it| now.contains(it))
                );
            }
        }
    }

    #[test]
    fn a_repaired_entry_may_confirm_later_ones() {
        let ledger = ledger();
        let body = ledger.wrap(&Entry { id: 1, confirmed: 5, length: 9, data: "data".into() });
        assert_eq!(ledger.verify(body).unwrap().data, "data");
    }

    #[test]
    fn no_damaged_entry_passes() {
        let ledger = ledger();
        let body = ledger.wrap(&Entry { id: 1, confirmed: 0, length: 9, data: "data".into() });
        assert_eq!(ledger.verify(body.clone()).unwrap().data, "data");
        for at in 0..body.len() {
            let mut flipped = body.to_vec();
            flipped[at] ^= 1;
            assert!(
                ledger.verify(flipped.into()).is_none()
                    && ledger.verify(body.slice(..at)).is_none()
            );
        }
    }
}
