//! The faults of BookKeeper, and the routine work on it, in a run with one of its profiles.

use std::time::Duration;

use rustix::process::Signal;
use thetis_e2e::bookies::{Bookies, Setup};
use thetis_e2e::seed::{Dice, process_seed};

use super::Run;
use super::kinds::BookieFault;

/// Bookies that run, except while one is replaced.
const COUNT: usize = 3;
/// AutoRecovery acts within seconds, and so meets the faults.
const SETTINGS: &str = "openLedgerRereplicationGracePeriod=5000\nlockReleaseOfFailedLedgerGracePeriod=10000\n\
                        auditorPeriodicBookieCheckInterval=20\ngcWaitTime=30000\n\
                        dbStorage_writeCacheMaxSizeMb=32\ndbStorage_readAheadCacheMaxSizeMb=32";

/// Three servers of ZooKeeper, three bookies and AutoRecovery.
pub(super) fn start() -> Bookies {
    let setup = Setup { bookie: SETTINGS.to_owned(), more_zookeepers: 2, ..Setup::default() };
    let mut bookies = Bookies::start_with(COUNT, setup);
    bookies.start_auto_recovery();
    bookies
}

/// With an odd seed, each entry needs all of its bookies. AutoRecovery takes about a second for each ledger, so the
/// nodes soon repair beside it.
pub(super) fn url(bookies: &Bookies) -> String {
    format!("{}?replace_after=30s&write_quorum={}", bookies.url(), 3 - process_seed() % 2)
}

impl Run<'_> {
    fn bookies(&mut self) -> &mut Bookies {
        self.nodes.bookies.as_mut().expect("the profile is one of BookKeeper")
    }

    pub(super) fn strike_bookies(
        &mut self,
        fault: BookieFault,
        node: usize,
        time: Duration,
        dice: &mut Dice,
    ) {
        let members = self.bookies().members();
        let bookie = members[dice.index(members.len())];
        let lasting = |what: &str| format!("{what} for {:.1} s", time.as_secs_f64());
        let subject = format!("bookie {}", bookie + 1);
        match fault {
            BookieFault::Restart => {
                self.note_of("all bookies", "restarted in turn");
                for bookie in members {
                    self.bookies().restart_with(bookie, "");
                    self.wait(Duration::from_millis(dice.between(1, 2_000)));
                }
            }
            BookieFault::Kill => {
                self.note_of(&subject, &lasting("killed"));
                self.bookies().kill(bookie);
                self.wait(time);
                self.bookies().start_again();
            }
            BookieFault::Pause => {
                self.note_of(&subject, &lasting("paused"));
                self.bookies().signal(bookie, Signal::STOP);
                self.wait(time);
                self.bookies().signal(bookie, Signal::CONT);
            }
            BookieFault::ReadOnly => {
                self.note_of(&subject, &lasting("read-only"));
                self.bookies().restart_with(bookie, "forceReadOnlyBookie=true");
                self.wait(time);
                self.bookies().restart_with(bookie, "");
            }
            BookieFault::Replace => self.replace_oldest_bookie(),
            BookieFault::Election => {
                self.note_of("ZooKeeper", &lasting("its leader is killed"));
                self.bookies().kill_leader_of_zookeeper();
                self.wait(time);
                self.bookies().start_zookeeper();
            }
            BookieFault::CutOff => {
                self.await_whole();
                self.note(node, "reaches no bookie until it has handed over");
                for name in self.bookies().names.clone() {
                    self.network.block(self.nodes.host(node), &name);
                }
                self.wait_until("the node leads no shard", |run| run.nodes.led_by(node));
                self.await_clients();
                self.network.reconnect();
            }
        }
    }

    /// It goes only when no entry is on it alone.
    fn replace_oldest_bookie(&mut self) {
        self.await_whole();
        let oldest = self.bookies().members()[0];
        self.note_of(&format!("bookie {}", oldest + 1), "replaced by a new one");
        self.bookies().add();
        self.bookies().retire(oldest);
        self.await_whole();
    }

    /// Replaces the first bookies that are left, if that is one of the faults. Then each node reads all replicas.
    pub(super) fn finish_bookies(&mut self, replaces: bool) {
        if self.nodes.bookies.is_none() {
            return;
        }
        while replaces && self.bookies().members()[0] < COUNT {
            self.replace_oldest_bookie();
        }
        self.await_whole();
        self.wait_until("all replicas of all ledgers are there", |run| run.nodes.verify(0).err());
    }
}
