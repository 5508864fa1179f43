//! The kinds of faults, their names, and which of them may come at the same time.

use super::damage::Target;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Kill,
    Term,
    Pause,
    CutOff,
    OneWay,
    Wipe,
    Restore,
    Move,
    Damage(Target),
    Condition(Condition),
    Bookies(BookieFault),
}

/// Only in a run with a profile of BookKeeper.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum BookieFault {
    Restart,
    Kill,
    Pause,
    ReadOnly,
    Replace,
    Election,
    CutOff,
}

/// A fault during which a second one can come.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Condition {
    StaleName,
    SlowDns,
    TornWrite,
    ClockAhead,
    ClockBehind,
    FullUntilDeletion,
    FullUntilRetention,
    HangingDisk,
    SlowDisk,
    Starvation,
    Storm,
    LargePackets,
    ClosedPort,
    Isolation,
    SameAddress,
    Unwritable,
    BlockedLog,
    LeakedConnections,
    MemoryLimit,
}

pub(super) const KINDS: [(&str, Kind); 32] = [
    ("kill", Kind::Kill),
    ("term", Kind::Term),
    ("pause", Kind::Pause),
    ("cut-off", Kind::CutOff),
    ("one-way", Kind::OneWay),
    ("wipe", Kind::Wipe),
    ("restore", Kind::Restore),
    ("move", Kind::Move),
    ("sealed-file", Kind::Damage(Target::SealedFile)),
    ("open-file", Kind::Damage(Target::OpenFile)),
    ("state-file", Kind::Damage(Target::StateFile)),
    ("metadata", Kind::Damage(Target::Metadata)),
    ("raft-log", Kind::Damage(Target::RaftLog)),
    ("stale-name", Kind::Condition(Condition::StaleName)),
    ("slow-dns", Kind::Condition(Condition::SlowDns)),
    ("torn-write", Kind::Condition(Condition::TornWrite)),
    ("clock-ahead", Kind::Condition(Condition::ClockAhead)),
    ("clock-behind", Kind::Condition(Condition::ClockBehind)),
    ("full-delete", Kind::Condition(Condition::FullUntilDeletion)),
    ("full-retention", Kind::Condition(Condition::FullUntilRetention)),
    ("hanging-disk", Kind::Condition(Condition::HangingDisk)),
    ("slow-disk", Kind::Condition(Condition::SlowDisk)),
    ("starve", Kind::Condition(Condition::Starvation)),
    ("storm", Kind::Condition(Condition::Storm)),
    ("large-packets", Kind::Condition(Condition::LargePackets)),
    ("closed-port", Kind::Condition(Condition::ClosedPort)),
    ("isolate", Kind::Condition(Condition::Isolation)),
    ("same-address", Kind::Condition(Condition::SameAddress)),
    ("chown", Kind::Condition(Condition::Unwritable)),
    ("blocked-log", Kind::Condition(Condition::BlockedLog)),
    ("leak", Kind::Condition(Condition::LeakedConnections)),
    ("memory-limit", Kind::Condition(Condition::MemoryLimit)),
];

pub(super) const BOOKIE_KINDS: [(&str, Kind); 7] = [
    ("bookies-restart", Kind::Bookies(BookieFault::Restart)),
    ("bookie-kill", Kind::Bookies(BookieFault::Kill)),
    ("bookie-pause", Kind::Bookies(BookieFault::Pause)),
    ("bookie-read-only", Kind::Bookies(BookieFault::ReadOnly)),
    ("bookie-replace", Kind::Bookies(BookieFault::Replace)),
    ("zookeeper-election", Kind::Bookies(BookieFault::Election)),
    ("bookies-cut-off", Kind::Bookies(BookieFault::CutOff)),
];

impl Kind {
    fn parse(name: &str) -> Kind {
        let found = KINDS.iter().chain(&BOOKIE_KINDS).find(|(known, _)| *known == name);
        let names = KINDS.map(|(known, _)| known).join(",");
        found.unwrap_or_else(|| panic!("{name:?} is no kind of fault; choose from {names}")).1
    }

    pub(super) fn name(self) -> &'static str {
        KINDS.iter().find(|(_, kind)| *kind == self).expect("all are listed").0
    }

    pub(super) fn is_condition(self) -> bool {
        matches!(self, Kind::Condition(_))
    }

    pub(super) fn is_clock(self) -> bool {
        matches!(self, Kind::Condition(Condition::ClockAhead | Condition::ClockBehind))
    }

    fn is_of_network(self) -> bool {
        use Condition::{ClosedPort, Isolation, LargePackets};
        matches!(
            self,
            Kind::CutOff | Kind::OneWay | Kind::Condition(LargePackets | ClosedPort | Isolation)
        )
    }

    /// Whether `second` may hit another node while this fault lasts.
    pub(super) fn admits(self, second: Kind) -> bool {
        use Condition::{FullUntilDeletion, FullUntilRetention, Starvation, Storm, TornWrite};
        let Kind::Condition(first) = self else { return false };
        match second {
            // A record may be on only two replicas. If one loses it, the node of the other must be fit.
            Kind::Wipe | Kind::Restore | Kind::Damage(_) => first == Storm,
            // These can begin only in a cluster that takes writes.
            Kind::Condition(TornWrite | FullUntilDeletion | FullUntilRetention | Storm) => false,
            // The end of one would end the other.
            _ if second.is_of_network() => !self.is_of_network(),
            // Both use SIGSTOP.
            Kind::Pause => first != Starvation,
            // A majority of the clocks must be right.
            _ if second.is_clock() => !self.is_clock(),
            _ => second != self,
        }
    }
}

/// An item of `--faults`: a kind, or two as `FIRST+SECOND`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) second: Option<Kind>,
}

pub(super) fn parse_faults(list: &str) -> Vec<Fault> {
    let parse = |item: &str| {
        let mut kinds = item.splitn(2, '+').map(Kind::parse);
        let kind = kinds.next().expect("a split has a first part");
        let second = kinds.next();
        assert!(second.is_none_or(|it| kind.admits(it)), "{item} is no pair; see tests/README.md");
        Fault { kind, second }
    };
    list.split(',').map(parse).collect()
}
