//! The declarations of all tables of metadata. The crate that owns a table binds its type to it with [`Table`](crate::Table).
//!
//! They are declared below their owners because the library and the offline commands back up and recover the records of
//! crates that they do not link. docs/formats/meta.md has the ranges of kinds, and links to the format of each record.

use crate::Backup::{Background, DeletesWait, Never, WithParent, WritesWait};
use crate::BackupScope::{ClusterOnly, EachShard, NotRefreshed};
use crate::declaration::{prefix, table};
use crate::{Declaration, Level};

macro_rules! declare {
    ($($name:ident = $declaration:expr;)*) => {
        $(
            #[doc = concat!("`", stringify!($declaration), "`")]
            pub static $name: Declaration = $declaration;
        )*

        /// All declarations, in the order in which a full backup reads them.
        pub static ALL: &[&Declaration] = &[$(&$name),*];
    };
}

declare! {
    // SUBTLE: a full backup reads in this order. These two come first, so that they vouch only for changes that it has.
    MISSED_CHANGES = table(&["backup", "missed"], 0x0212, Background).checksum(0, "");
    CHECKSUM_GENERATIONS = table(&["checksums"], 0x0214, Background).scope(NotRefreshed);
    BACKUP_GENERATION = table(&["backup", "generation"], 0x0210, Never);
    BACKUP_BEHIND = table(&["backup", "behind"], 0x0211, Never);
    BACKUP_OWNER = prefix(&["backup", "owner"], Never);

    // The cluster. A shard gets its term before it loses its record under `recovered`, so a backup sees one of the two.
    CLUSTER = prefix(&["cluster"], Never);
    RECOVERED_SHARDS = prefix(&["recovered"], Background).under(&CLUSTER).scope(ClusterOnly);
    TERMS = table(&["term"], 0x0802, Background).under(&CLUSTER).scope(ClusterOnly);
    NODES = table(&["node"], 0x0801, Never).under(&CLUSTER).schema(2).level(Level::ONE_PORT);
    REPLICAS = table(&["copies"], 0x0803, Never).under(&CLUSTER);
    HEIRS = table(&["heir"], 0x0804, Never).under(&CLUSTER);
    CLUSTER_LEVEL = table(&["level"], 0x0805, Never).under(&CLUSTER);
    SHARD_STATUSES = table(&["status"], 0x0806, Never).under(&CLUSTER);
    SHARDS = table(&["shard"], 0x0807, Never).under(&CLUSTER).level(Level::ONE_PORT);
    ALIVE_NODES = prefix(&["alive"], Never).under(&CLUSTER);
    LEAVING_NODES = prefix(&["leaving"], Never).under(&CLUSTER);
    BALANCE_REQUEST = prefix(&["balance"], Never).under(&CLUSTER);
    OLDER_JOURNAL = prefix(&["older-journal"], Never);
    EXTERNAL_MEMBERS = prefix(&["member"], Never);

    // The catalog.
    TOPICS = table(&["topic"], 0x0201, WritesWait).scope(ClusterOnly);
    PLACES = table(&["place"], 0x0220, Background).scope(ClusterOnly).level(Level::ONE_PORT);
    HANDOVERS = table(&["handover"], 0x0221, Background).scope(ClusterOnly);
    MOVE_REQUESTS = table(&["move"], 0x0222, Never);
    DELETED_TOPICS = table(&["deleted-topic"], 0x0202, Background).scope(NotRefreshed);
    TOPIC_DEFAULTS = table(&["topic-defaults"], 0x0209, WritesWait).level(Level::SHARED_ACKS);
    PROTECTED_LIMITS = table(&["protected"], 0x020a, WritesWait);
    APPLIED_FILES = table(&["applied"], 0x020b, WritesWait);
    APPLY_TURN = prefix(&["apply-turn"], Never);
    TOPIC_HOOKS = table(&["topic-hooks"], 0x0203, Background).scope(NotRefreshed);
    CLOSING_TOPICS = table(&["closing-topic"], 0x0204, Never).level(Level::ONE_PORT);
    TOPIC_SPELLINGS = table(&["topic-spelling"], 0x0206, Never);
    READER_LOSSES = table(&["losses"], 0x0207, Never);
    KEPT_TOPICS = table(&["kept-topic"], 0x0208, Never).level(Level::SHARED_ACKS);
    KEPT_STATE = prefix(&["kept-state"], Never);
    RESTORE_NOTES = prefix(&["restored"], Never);

    // Users and their rights.
    ACCESS = prefix(&["access"], WritesWait).checksum(1, "users, ACLs or quotas");
    CREDENTIALS = table(&["user"], 0x0901, WithParent).under(&ACCESS);
    ACL_RULES = table(&["rule"], 0x0902, WithParent).under(&ACCESS);
    QUOTAS = table(&["quota"], 0x0903, WithParent).under(&ACCESS);
    SESSIONS = table(&["sessions"], 0x0f01, Never).checksum(9, "");

    // Kafka.
    NEXT_PRODUCER = table(&["kafka", "next-producer"], 0x0401, Never);
    KAFKA_CLUSTER_ID = table(&["kafka", "cluster-id"], 0x0402, Background);
    KAFKA_PRODUCERS = table(&["kafka", "producers"], 0x0403, Never);
    OPEN_TRANSACTIONS = table(&["kafka", "transactions"], 0x0404, Never);
    ABORTED_TRANSACTIONS = table(&[], 0x0405, Never).under(&OPEN_TRANSACTIONS);
    COORDINATOR_EPOCHS = table(&["kafka", "coordinator-epochs"], 0x0406, Never);
    LEADER_EPOCHS = table(&["kafka", "leader-epochs"], 0x0407, Never);
    KAFKA_SETTINGS = table(&["kafka", "settings"], 0x0408, WritesWait);
    REASSIGNMENTS = table(&["kafka", "reassignments"], 0x0409, Never);
    CURRENT_PROFILES = table(&["kafka", "own-profile"], 0x040a, Never);
    KEPT_OFFSETS = table(&[], 0x040b, Never).under(&KEPT_STATE);

    // Schemas. A backup reads the definitions after the records that name them, because they are written before those.
    TOPIC_SCHEMAS = table(&["pulsar", "schemas"], 0x0a01, WritesWait)
        .schema(2)
        .level(Level::ONE_PORT)
        .checksum(3, "Pulsar's schemas");
    SUBJECTS = table(&["schema", "subject"], 0x0a11, WritesWait).checksum(2, "the registry's schemas");
    SCHEMA_DEFINITIONS = table(&["schema", "definition"], 0x0a10, WritesWait);
    REGISTRY_HEAD = table(&["schema", "head"], 0x0a12, Never);
    FIRST_SCHEMA_ID = table(&["schema", "first-id"], 0x0213, Never);

    // Pulsar. Deleting the record of a transaction commits it.
    PULSAR_POLICIES = table(&["pulsar", "policies"], 0x0a02, WritesWait).checksum(4, "Pulsar's policies");
    PULSAR_TRANSACTIONS =
        table(&["pulsar", "transactions"], 0x0a03, DeletesWait).checksum(5, "Pulsar's transactions");
    PULSAR_ACKS = table(&["pulsar", "acks"], 0x0a04, Background);
    PULSAR_SEQUENCES = table(&["pulsar", "sequences"], 0x0a05, Background);
    PULSAR_READERS = table(&["pulsar", "readers"], 0x0a06, Never);

    // Iceberg's built-in catalog, and the topics that have a table in an external one.
    ICEBERG = prefix(&["iceberg"], WritesWait);
    ICEBERG_TABLES = table(&["table"], 0x0e01, WithParent).under(&ICEBERG);
    EXTERNAL_TABLES = table(&["external"], 0x0e02, WithParent).under(&ICEBERG);

    // Links. Each node keeps all of `link` in memory, so their state is apart. A bucket gets no passwords.
    LINKS = prefix(&["link"], WritesWait).checksum(8, "links");
    LINK_DEFINITIONS = table(&["definition"], 0x0c01, WithParent).under(&LINKS).level(Level::NEW_SETTINGS);
    LINK_SWITCHES = table(&["switch"], 0x0c03, WithParent).under(&LINKS);
    LINK_ACLS = table(&["acls"], 0x0c04, WithParent).under(&LINKS);
    LINK_SOURCES = table(&["source"], 0x0c05, WithParent).under(&LINKS);
    LINK_GAPS = table(&["gap"], 0x0c06, WithParent).under(&LINKS);
    LINK_STATE = prefix(&["link-state"], Background);
    LINK_BASELINES = table(&[], 0x0c07, WithParent).under(&LINK_STATE).level(Level::SHARED_ACKS);
    LINK_OUTPUTS = table(&[], 0x0c08, WithParent).under(&LINK_STATE);
    LINK_SECRETS = table(&["link-secret"], 0x0c02, Never);
    LINK_HOLDS = table(&["link-hold"], 0x0c10, Never);

    // Compaction.
    DROPPED_TOMBSTONES = table(&["tombstones"], 0x0e10, Background);
    COMPACTION_PROGRESS = table(&["compaction"], 0x0205, Never);

    // Positions of the text protocol and of the library.
    TEXT_CURSORS = table(&["text", "cursor"], 0x0501, Never);
    READER_POLICIES = table(&["reader"], 0x0602, Never);
    READER_POSITIONS = table(&[], 0x0601, Never).under(&READER_POLICIES);
    READER_MARKS = table(&[], 0x0603, Never).under(&READER_POLICIES);
    WALRUS_POSITIONS = table(&["position"], 0x0604, Never);

    // The streams of a shard. A backup reads these after the terms, which tell it the shards.
    SHARD_SCOPES = prefix(&["shard"], Never);
    OWN_STREAMS = table(&["own"], 0x0106, Background).scope(EachShard);
    NEXT_STREAM = table(&["store", "next-stream"], 0x0103, Background).scope(EachShard);
    STREAMS = table(&["stream"], 0x0101, Never).schema(5);
    INCARNATION = table(&["store", "incarnation"], 0x0102, Never);
    CALENDAR = table(&["store", "calendar"], 0x0104, Never);
    REWRITTEN_LOGS = table(&["rewritten"], 0x0105, Never);
    UNCOPIED_LOGS = table(&["uncopied"], 0x0107, Never);
    ARRIVALS = table(&["store", "arrivals"], 0x0108, Never);
    BACKED_UP_PARTS = table(&["backed-up"], 0x0109, Never);
    OVERTAKEN = prefix(&["overtaken"], Never);
    RESTORE_HOLD = prefix(&["store", "restored"], Never);

    // Which journal, bucket and ledgers belong to a store.
    STORE_ID = table(&["store", "id"], 0x010a, Never);
    STORE_STAMPS = table(&["store", "stamp"], 0x010b, Never);
    STORE_CLAIMS = table(&["store", "claim"], 0x010c, Never);
    STORE_BEHIND = table(&["store", "behind"], 0x010d, Never);
    SURVEYED_RUNS = table(&["store", "surveyed"], 0x010e, Never);
    LEDGERS = table(&["ledger"], 0x0b01, Never);

    // The log in objects. A commit record is a newer schema of the index head, and sorts before the first head. So an older
    // release refuses to open, instead of overlooking acknowledged records.
    INDEX_HEADS = table(&["object-log", "head"], 0x0701, Never).schema(3);
    OBJECT_COMMITS = table(&["commit"], 0x0701, Never).under(&INDEX_HEADS).schema(4).level(Level::ONE_PORT);
    INDEX_RECORDS = table(&["object-log", "record"], 0x0702, Never).schema(2);
    OBJECTS = table(&["object-log", "object"], 0x0703, Never).schema(3);
    OBJECT_RUNS = table(&["object-log", "run"], 0x0704, Never);
    GONE_LOGS = table(&["object-log", "gone"], 0x0705, Never);
    BUCKET_MARKER = table(&["object-log", "store"], 0x0706, Never);
    DAMAGED_SLICES = table(&["object-log", "damaged"], 0x0707, Never);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs() -> impl Iterator<Item = (&'static Declaration, &'static Declaration)> {
        let all = ALL.iter().flat_map(|one| ALL.iter().map(|other| (*one, *other)));
        all.filter(|(one, other)| !std::ptr::eq(*one, *other))
    }

    #[test]
    fn no_two_tables_have_one_kind() {
        for (one, other) in pairs().filter(|(one, _)| one.envelope.kind != 0) {
            let is_intended =
                [&INDEX_HEADS, &OBJECT_COMMITS].iter().all(|it| [one, other].contains(it));
            assert!(one.envelope.kind != other.envelope.kind || is_intended, "{one:?} {other:?}");
            assert_ne!(one.envelope.kind >> 8, 3, "that range belongs to the cursor log");
        }
    }

    #[test]
    fn a_table_is_under_no_prefix_but_its_parents() {
        for (one, other) in pairs().filter(|(_, other)| !other.words.is_empty()) {
            let is_under = one.key().is_under(&other.key());
            assert_eq!(is_under, one.parent == Some(other), "{one:?} {other:?}");
        }
    }

    #[test]
    fn a_table_under_a_copied_prefix_says_so() {
        for table in ALL {
            let is_copied = table.parent.is_some_and(|it| it.backup != Never);
            assert_eq!(table.backup == WithParent, is_copied, "{table:?}");
        }
    }
}
