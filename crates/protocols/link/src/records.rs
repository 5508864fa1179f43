//! Links and the switches of their topics in metadata (docs/formats/links.md), and this node's copy of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use thetis_catalog::{Topic, TopicId};
use thetis_meta::{
    Component, Condition, Feed, Key, MetaError, MetaStore, Table, Version, Versioned, Write,
    batches, keys_under, keyspace, write_all,
};
use thetis_report::links::{AbortedAtFailover, LinkMechanism, LinkOauth};
use thetis_types::{StreamId, map_of, set_of};

use crate::fingerprint::Fingerprint;

const DEFINITION: Table<Definition> = Table::secret_json(&keyspace::LINK_DEFINITIONS);
const SECRETS: Table<Secrets> = Table::secret_json(&keyspace::LINK_SECRETS);
const SWITCH: Table<Switch> = Table::json(&keyspace::LINK_SWITCHES);
const ACLS: Table<BTreeSet<u64>> = Table::json(&keyspace::LINK_ACLS);
const IDENTITY: Table<Identity> = Table::json(&keyspace::LINK_SOURCES);
const GAP: Table<Gap> = Table::json(&keyspace::LINK_GAPS);

/// What is added to the name of a topic for the records that are rescued from its source.
pub(crate) const RESCUED: &str = thetis_access::RESCUED_SUFFIX;

/// A link, without its secrets. An empty text is none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Definition {
    /// Random. It tells the link from an earlier one of its name.
    pub(crate) id: u64,
    pub(crate) source: Vec<String>,
    pub(crate) user: String,
    pub(crate) mechanism: LinkMechanism,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) oauth: Option<LinkOauth>,
    pub(crate) tls_authorities: String,
    pub(crate) registry_url: String,
    pub(crate) registry_user: String,
    pub(crate) registry_tls_authorities: String,
    /// Random. It names the record of the [`Secrets`].
    pub(crate) secrets: u64,
    pub(crate) topics: Vec<String>,
    pub(crate) exclude: Vec<String>,
    pub(crate) bytes_per_second: u64,
    pub(crate) copies_acls: bool,
    pub(crate) is_paused: bool,
    pub(crate) is_finished: bool,
}

/// It has no `Debug`, so that no log can show it.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Secrets {
    pub(crate) password: String,
    pub(crate) tls_certificate: String,
    pub(crate) tls_key: String,
    pub(crate) registry_password: String,
}

/// The switch of one topic. From when this exists, the topic is not copied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Switch {
    pub(crate) topic_id: TopicId,
    /// As in the topic's `thetis.link`.
    pub(crate) source_id: String,
    pub(crate) is_failover: bool,
    pub(crate) at_ms: i64,
    /// By partition. `None` until all their leaders have stopped; until then the switch can be taken back.
    pub(crate) cuts: Option<Vec<Cut>>,
    pub(crate) aborted: Vec<AbortedAtFailover>,
    /// By partition, the first offset that is rescued. A topic that was never copied has a switch only for this.
    pub(crate) rescue: Option<Vec<i64>>,
}

/// Where the copy of a partition ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cut {
    pub(crate) end: i64,
    /// Where its records began. Releases before 0.6.0 do not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) start: Option<i64>,
    /// As last seen.
    pub(crate) source_end: Option<i64>,
    pub(crate) lag_ms: Option<u64>,
    /// The last record, by which a source is recognised that has lost it since.
    pub(crate) last: Option<Fingerprint>,
}

/// The cluster that a link copies.
#[derive(Serialize, Deserialize)]
pub(crate) struct Identity {
    pub(crate) cluster_id: Option<String>,
    /// Release 0.4.0 may have copied positions, of which it kept no record.
    pub(crate) is_upgraded: bool,
}

/// The source has removed single records of a partition before they were copied.
#[derive(Serialize, Deserialize)]
pub(crate) struct Gap {
    /// They lie below this offset.
    pub(crate) until: i64,
    /// The harm that it has done; `None` until both sides are compared.
    pub(crate) difference: Option<String>,
}

/// A record with its version.
pub(crate) type Stored<T> = (Arc<T>, Version);

#[derive(Default)]
struct Known {
    definitions: BTreeMap<String, Stored<Definition>>,
    /// By link and topic.
    switches: BTreeMap<(String, String), Stored<Switch>>,
    /// By link and its id.
    identities: BTreeMap<(String, u64), Stored<Identity>>,
    /// By link and stream.
    gaps: BTreeMap<(String, u64), Stored<Gap>>,
}

/// Pauses all links in `meta` that still copy, before a node runs them. Blocks.
///
/// # Errors
/// Metadata failed; call again.
pub fn pause_all(meta: Arc<dyn MetaStore>) -> Result<(), MetaError> {
    let records = Records::new(meta);
    records.catch_up()?;
    for (link, before) in records.definitions().iter().filter(|it| !it.1.0.is_finished) {
        let paused = Definition { is_paused: true, ..Definition::clone(&before.0) };
        // If another change comes first, it is that of a node which does the same.
        records.put_definition(link, Some(before), &paused, None)?;
    }
    Ok(())
}

/// The records of all links. Functions that can fail block.
pub(crate) struct Records {
    meta: Arc<dyn MetaStore>,
    feed: Feed,
    known: Mutex<Known>,
}

impl Records {
    pub(crate) fn new(meta: Arc<dyn MetaStore>) -> Records {
        Records {
            feed: Feed::new(meta.clone(), keyspace::LINKS.key()),
            meta,
            known: Mutex::default(),
        }
    }

    /// Takes over the changes that this node has heard of. Does no I/O without any.
    pub(crate) fn follow(&self) -> Result<(), MetaError> {
        self.feed.read(|| self.keys(), |key, stored| self.apply(key, stored))
    }

    /// Takes over all changes that were made before the call.
    pub(crate) fn catch_up(&self) -> Result<(), MetaError> {
        self.feed.catch_up(|| self.keys(), |key, stored| self.apply(key, stored))
    }

    fn keys(&self) -> Vec<Key> {
        let known = self.known.lock();
        let switches =
            known.switches.keys().map(|(link, topic)| SWITCH.key().text(link).text(topic));
        let identities =
            known.identities.keys().map(|(link, id)| IDENTITY.key().text(link).number(*id));
        let gaps = known.gaps.keys().map(|(link, stream)| GAP.key().text(link).number(*stream));
        let definitions = known.definitions.keys().map(|link| DEFINITION.key().text(link));
        definitions.chain(switches).chain(identities).chain(gaps).collect()
    }

    fn apply(&self, key: &Key, stored: Option<Versioned>) -> Result<(), MetaError> {
        use Component::{Number, Text, Word};
        let mut known = self.known.lock();
        match &key.components()[..] {
            [_, Word(word), Text(link)] if word == DEFINITION.last_word() => {
                set(&mut known.definitions, link.clone(), &DEFINITION, stored)
            }
            [_, Word(word), Text(link), Text(topic)] if word == SWITCH.last_word() => {
                set(&mut known.switches, (link.clone(), topic.clone()), &SWITCH, stored)
            }
            [_, Word(word), Text(link), Number(id)] if word == IDENTITY.last_word() => {
                set(&mut known.identities, (link.clone(), *id), &IDENTITY, stored)
            }
            [_, Word(word), Text(link), Number(stream)] if word == GAP.last_word() => {
                set(&mut known.gaps, (link.clone(), *stream), &GAP, stored)
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn definitions(&self) -> BTreeMap<String, Stored<Definition>> {
        self.known.lock().definitions.clone()
    }

    pub(crate) fn definition(&self, link: &str) -> Option<Stored<Definition>> {
        self.known.lock().definitions.get(link).cloned()
    }

    /// By topic.
    pub(crate) fn switches(&self, link: &str) -> Switches {
        let known = self.known.lock();
        let from = known.switches.range((link.to_owned(), String::new())..);
        let its = from.take_while(|((of, _), _)| of == link);
        Switches(map_of(its.map(|((_, topic), it)| (topic.clone(), it.clone()))))
    }

    /// Empty if the cluster was restored from its bucket, which has none.
    pub(crate) fn secrets(&self, link: &str, number: u64) -> Result<Secrets, MetaError> {
        let key = SECRETS.key().text(link).number(number);
        Ok(SECRETS.get(&*self.meta, &key)?.unwrap_or_default())
    }

    /// Replaces the definition `before`, or creates one. False if another change came first.
    pub(crate) fn put_definition(
        &self,
        link: &str,
        before: Option<&Stored<Definition>>,
        definition: &Definition,
        secrets: Option<&Secrets>,
    ) -> Result<bool, MetaError> {
        let key_of = |it: &Definition| SECRETS.key().text(link).number(it.secrets);
        if let Some(secrets) = secrets {
            SECRETS.store(&*self.meta, key_of(definition), secrets)?;
        }
        let put = DEFINITION.put(DEFINITION.key().text(link), definition);
        let is_done = self.meta.write(put.if_unchanged(before.map(|it| it.1)))?.done().is_some();
        let unused = if is_done { before.map(|it| &*it.0) } else { Some(definition) };
        if let Some(unused) = unused.filter(|_| secrets.is_some()) {
            // What a failure leaves here goes with the link.
            let _ = self.meta.write(Write::delete(key_of(unused)));
        }
        Ok(is_done)
    }

    /// Writes or deletes switches, each if it is still as in `before`. Returns their new versions; `None` if one has changed.
    pub(crate) fn put_switches(
        &self,
        link: &str,
        before: &Switches,
        changes: &[(&str, Option<Switch>)],
    ) -> Result<Option<Switches>, MetaError> {
        let writes = changes.iter().map(|(topic, switch)| {
            let key = SWITCH.key().text(link).text(topic);
            let write = SWITCH.put_or_delete(key, switch.as_ref());
            write.if_unchanged(before.0.get(*topic).map(|it| it.1))
        });
        let mut versions = Vec::new();
        for batch in batches(writes.collect()) {
            versions.extend(self.meta.batch(batch)?.iter().map(|it| it.done()));
        }
        let Some(versions) = versions.into_iter().collect::<Option<Vec<_>>>() else {
            return Ok(None);
        };
        let written = changes.iter().zip(versions).filter_map(|((topic, switch), version)| {
            Some(((*topic).to_owned(), (Arc::new(switch.clone()?), version)))
        });
        Ok(Some(Switches(map_of(written))))
    }

    pub(crate) fn identity(&self, (link, id): (&str, u64)) -> Option<Arc<Identity>> {
        Some(self.known.lock().identities.get(&(link.to_owned(), id))?.0.clone())
    }

    /// Only the first call for a link counts.
    pub(crate) fn put_identity(
        &self,
        (link, id): (&str, u64),
        identity: &Identity,
    ) -> Result<(), MetaError> {
        let put = IDENTITY.put(IDENTITY.key().text(link).number(id), identity);
        write_all(&*self.meta, vec![put.only_if(Condition::Absent)])?;
        self.catch_up()
    }

    pub(crate) fn gap(&self, link: &str, stream: StreamId) -> Option<Stored<Gap>> {
        self.known.lock().gaps.get(&(link.to_owned(), stream.0)).cloned()
    }

    /// The streams that have one.
    pub(crate) fn gaps(&self, link: &str) -> BTreeSet<StreamId> {
        set_of(self.known.lock().gaps.keys().filter(|it| it.0 == link).map(|it| StreamId(it.1)))
    }

    /// Notes a gap in each of these streams, below an offset.
    pub(crate) fn add_gaps(&self, link: &str, gaps: &[(StreamId, i64)]) -> Result<(), MetaError> {
        if gaps.is_empty() {
            return Ok(());
        }
        let puts = gaps.iter().map(|&(stream, until)| {
            GAP.put(GAP.key().text(link).number(stream.0), &Gap { until, difference: None })
        });
        write_all(&*self.meta, puts.collect())?;
        self.catch_up()
    }

    /// Replaces or deletes the record of a gap, if it is still as `before`.
    pub(crate) fn put_gap(
        &self,
        (link, stream): (&str, StreamId),
        before: Option<&Stored<Gap>>,
        gap: Option<Gap>,
    ) -> Result<(), MetaError> {
        let key = GAP.key().text(link).number(stream.0);
        let write = match gap {
            Some(gap) => GAP.put(key, &gap),
            None if before.is_none() => return Ok(()),
            None => Write::delete(key),
        };
        write_all(&*self.meta, vec![write.if_unchanged(before.map(|it| it.1))])?;
        self.catch_up()
    }

    /// The checksums of the ACLs that release 0.4.0 has added for the link.
    pub(crate) fn old_acls(&self, link: &str) -> Result<Option<BTreeSet<u64>>, MetaError> {
        ACLS.get(&*self.meta, &ACLS.key().text(link))
    }

    pub(crate) fn delete_old_acls(&self, link: &str) -> Result<(), MetaError> {
        write_all(&*self.meta, vec![Write::delete(ACLS.key().text(link))])
    }

    /// Deletes all records of a link, its definition last.
    pub(crate) fn delete(&self, link: &str) -> Result<(), MetaError> {
        let mut keys = vec![ACLS.key().text(link)];
        for table in [&*SWITCH, &*SECRETS, &*GAP, &keyspace::LINK_STATE, &*IDENTITY] {
            keys.extend(keys_under(&*self.meta, table.key().text(link))?);
        }
        keys.push(DEFINITION.key().text(link));
        write_all(&*self.meta, keys.into_iter().map(Write::delete).collect())
    }
}

/// The switches of one link, by topic.
#[derive(Default)]
pub(crate) struct Switches(pub(crate) BTreeMap<String, Stored<Switch>>);

impl Switches {
    /// That of this very topic, and not of an earlier one of its name.
    pub(crate) fn of(&self, topic: &Topic) -> Option<&Switch> {
        self.0.get(&topic.name).map(|it| &*it.0).filter(|it| it.topic_id == topic.id)
    }

    /// Those that cannot be taken back.
    pub(crate) fn decided(&self) -> impl Iterator<Item = (&str, &Switch, &[Cut])> {
        self.0.iter().filter_map(|(name, (it, _))| Some((&name[..], &**it, it.cuts.as_deref()?)))
    }

    pub(crate) fn is_decided(&self, topic: &str) -> bool {
        self.0.get(topic).is_some_and(|it| it.0.cuts.is_some())
    }

    /// The switched topic whose records the topic `name` rescues, if it does.
    pub(crate) fn rescued_in<'a>(&self, name: &'a str) -> Option<(&'a str, &Switch)> {
        let topic = name.strip_suffix(RESCUED)?;
        self.0.get(topic).filter(|it| it.0.rescue.is_some()).map(|it| (topic, &*it.0))
    }
}

fn set<K: Ord, T>(
    all: &mut BTreeMap<K, Stored<T>>,
    key: K,
    table: &Table<T>,
    stored: Option<Versioned>,
) -> Result<(), MetaError> {
    match stored {
        Some(it) => all.insert(key, (Arc::new(table.decode(&it.value)?), it.version)),
        None => all.remove(&key),
    };
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::baseline::BASELINE;
    use crate::reconcile::Memo;

    fn is_golden<T>(name: &str, table: Table<T>, record: &T) {
        let golden = bytes::Bytes::from(std::fs::read(format!("golden/{name}-v1.bin")).unwrap());
        assert_eq!(table.encode(record), golden);
        assert_eq!(table.encode(&table.decode(&golden).unwrap()), golden);
    }

    #[test]
    fn the_records_are_the_golden_ones() {
        let (source, topics) = (vec!["kafka:9092".into()], vec!["*".into()]);
        let user = "copier".into();
        let link = Definition { id: 1, source, user, secrets: 2, topics, ..Default::default() };
        is_golden("definition", DEFINITION, &link);
        let oauth = Some(LinkOauth { token_url: "https://a/t".into(), ..LinkOauth::default() });
        let link = Definition { mechanism: LinkMechanism::Oauthbearer, oauth, ..link };
        is_golden("definition-oauth", DEFINITION, &link);
        is_golden("secrets", SECRETS, &Secrets { password: "pw".into(), ..Secrets::default() });
        let last = Some(Fingerprint { offset: 39, checksum: 9 });
        let switch = Switch {
            topic_id: TopicId::from_bytes([1; 16]),
            source_id: "02".repeat(16),
            is_failover: true,
            at_ms: 1_000,
            cuts: Some(vec![Cut {
                end: 40,
                start: None,
                source_end: Some(45),
                lag_ms: Some(300),
                last,
            }]),
            aborted: vec![AbortedAtFailover { partition: 0, producer_id: 7, first_offset: 38 }],
            rescue: Some(vec![40]),
        };
        is_golden("switch", SWITCH, &switch);
        is_golden("acls", ACLS, &BTreeSet::from([3_u64, 5]));
        is_golden(
            "source",
            IDENTITY,
            &Identity { cluster_id: Some("east".into()), is_upgraded: false },
        );
        is_golden("gap", GAP, &Gap { until: 40, difference: None });
        let own = Memo::Own { theirs: 21, ours: 81, resume_at: Some(20) };
        let memos = BTreeMap::from(
            [(0, Memo::Written(51)), (1, Memo::Writing), (2, own)]
                .map(|(name, memo)| (name.to_string(), memo)),
        );
        is_golden("baseline", BASELINE, &("scope".to_owned(), memos));
    }
}
