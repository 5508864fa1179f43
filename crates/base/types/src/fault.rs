//! What is wrong with a node, for operators and their programs. `docs/reference/faults.md` lists the codes.

use std::fmt::Display;
use std::time::Duration;

/// What keeps a part of a node from its work, or soon will.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Fault {
    /// Its kind.
    pub code: FaultCode,
    /// What it concerns, such as a job, a shard or a file.
    pub subject: String,
    /// A sentence for operators. Its wording may change.
    pub what: String,
    /// How long it is known to have lasted; zero if its start is unknown.
    pub age: Duration,
}

/// What a fault means for the node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    /// The part accepts no work until it is reopened.
    Stopped,
    /// It lasts until an operator acts, as with expired credentials. The part keeps retrying.
    Lasting,
    /// A restart would not help, and the rest of the node works.
    Transient,
    /// Everything still works.
    Warning,
}

macro_rules! codes {
    ($($code:ident $name:literal $severity:ident $remedy:literal)*) => {
        /// The kind of a fault.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        #[non_exhaustive]
        pub enum FaultCode {
            $(#[doc = concat!("`", $name, "`")] $code,)*
        }

        impl FaultCode {
            /// All kinds.
            pub const ALL: &[FaultCode] = &[$(FaultCode::$code),*];

            /// The name, which never changes.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(FaultCode::$code => $name,)* }
            }

            /// What it means for the node.
            #[must_use]
            pub fn severity(self) -> Severity {
                match self { $(FaultCode::$code => Severity::$severity,)* }
            }

            /// What to do first. It never destroys data.
            #[must_use]
            pub fn remedy(self) -> &'static str {
                match self { $(FaultCode::$code => $remedy,)* }
            }
        }
    };
}

codes! {
    JobOverdue "job_overdue" Transient
        "Run `thetis jobs`, and repair what the job waits for. It resumes by itself."
    JobPanicked "job_panicked" Stopped
        "Restart the node, and report the bug with its log."
    AppendsWaiting "appends_waiting" Transient
        "Check the disk, node or store that the message names."
    ReadsWaiting "reads_waiting" Transient
        "Check the disk, node or store that the message names."
    RecordsUnreadable "records_unreadable" Transient
        "Run `thetis verify --admin`, and restore the file or object that it names."
    FileDamaged "file_damaged" Warning
        "Restore the file or object, and run `thetis verify --admin` again."
    StorageStopped "storage_stopped" Stopped
        "Repair the cause that the message names, and restart the node."
    DiskHanging "disk_hanging" Transient
        "Check the device."
    DiskFull "disk_full" Transient
        "Enlarge the disk, or free space on it. If `df -i` shows no free inodes, delete files of other programs."
    DiskFilling "disk_filling" Warning
        "Enlarge the disk, or check that retention begins before it is full."
    BucketUnavailable "bucket_unavailable" Transient
        "Check the object store, the metadata store, and the network to them."
    BucketRefusing "bucket_refusing" Lasting
        "Check the bucket's name, and the node's credentials and permissions."
    BookKeeperDegraded "bookkeeper_degraded" Transient
        "Check the bookies and their disks."
    MetadataUnavailable "metadata_unavailable" Transient
        "With etcd or Oxia, repair what the message says of that store. Otherwise start the nodes that are down, and check the network and DNS between all nodes."
    MetadataDamaged "metadata_damaged" Transient
        "Check this node's disk, and start the other nodes. They repair it."
    NodeUnavailable "node_unavailable" Transient
        "Start the node, or check its disk and its network."
    NodeUnfit "node_unfit" Transient
        "Repair what the message names, or else check the node's disk and its network. It then returns by itself."
    ShardUnserved "shard_unserved" Transient
        "Start the nodes that have its replicas."
    ShardWithoutQuorum "shard_without_quorum" Transient
        "Start the nodes that have its replicas, and check the network to them."
    ShardUnderreplicated "shard_underreplicated" Transient
        "Start the nodes that are down, and stop no other until the replicas have caught up."
    ReplicaDamaged "replica_damaged" Transient
        "Start the nodes that have the other replicas, and check this node's disk."
    ClockWrong "clock_wrong" Transient
        "Repair the node's time synchronization."
    CertificateExpired "certificate_expired" Transient
        "Renew the certificate and its chain. The node reloads the files."
    CertificateExpiring "certificate_expiring" Warning
        "Renew the certificate and its chain. The node reloads the files."
    TableDegraded "table_degraded" Transient
        "Run `thetis table list`, and follow the message."
    LinkDegraded "link_degraded" Transient
        "Run `thetis link status`, and follow the message."
    DnsFailing "dns_failing" Warning
        "Check DNS. Until it responds, the node uses the last addresses that it gave."
    ForeignNode "foreign_node" Warning
        "Stop the node that the message names, or correct its seeds."
    UnsafeSetting "unsafe_setting" Warning
        "Change the settings that the message names."
    ReplicaStopped "replica_stopped" Transient
        "Follow the message. The shard's other replicas go on, and a restart of this node uses this one again."
    MetadataRestored "metadata_restored" Transient
        "Restore a newer backup, or repeat the changes made since this one. Then see `thetis cluster confirm-restore --help`."
    RestoreUnconfirmed "restore_unconfirmed" Warning
        "Check the topics and their settings. Then see `thetis cluster confirm-restore --help`."
    RequestsFailing "requests_failing" Transient
        "Repair the cause that the message names. The node's log may have more."
    ApplyFileRefused "apply_file_refused" Transient
        "Correct the line that the message names. The node applies the file once it has changed."
    LogStalled "log_stalled" Warning
        "Check the program that reads the node's log, or the disk of log.file."
}

impl Fault {
    /// A fault of unknown age.
    pub fn new(code: FaultCode, subject: impl Display, what: String) -> Fault {
        Fault { code, subject: subject.to_string(), what, age: Duration::ZERO }
    }

    /// The same fault, known to have lasted for `age`.
    #[must_use]
    pub fn aged(self, age: Duration) -> Fault {
        Fault { age, ..self }
    }

    /// Whether it is [`Severity::Transient`].
    #[must_use]
    pub fn is_transient(&self) -> bool {
        self.code.severity() == Severity::Transient
    }

    /// Whether it is [`Severity::Stopped`].
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.code.severity() == Severity::Stopped
    }
}
