//! Judges what the client programs report, and measures their pauses. The programs judge nothing.
//!
//! Each program writes the numbers 0, 1, 2 and so on to every partition of an input topic, and copies them to an output topic
//! in transactions. So every reader of either topic must see each number once and in order. A program prints lines of the form
//! `ROLE EVENT PARTITION NUMBER`:
//!
//! | event | meaning | must hold |
//! |---|---|---|
//! | `wrote` | the record is acknowledged | |
//! | `finished` | so many records were sent, and all are acknowledged | the readers get exactly these |
//! | `read` | the role got this record; -1 is one of an aborted transaction | it is the next one |
//! | `seek` | the role reads from here again | it skips nothing |
//! | `committed` | the server has confirmed that the role is done with all records below this one | |
//! | `fetched` | the server says that the role goes on here | it is not below what was committed |
//! | `hung` | the role gave up a client of librdkafka that hung | |

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::compacted::Compacted;

/// The roles whose pauses are measured, each with the event that is its progress.
const PROGRESS: [(&str, &str); 4] = [
    ("producer", "wrote"),
    ("consumer", "committed"),
    ("transactions", "committed"),
    ("output", "read"),
];
/// The roles that must read every record. The last two start when the faults are over.
const READERS: [&str; 4] = ["consumer", "output", "final-input", "final-output"];
/// Shorter pauses are not kept.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// What one role has done on one partition.
#[derive(Default)]
struct Position {
    next: i64,
    /// The highest value that `next` has had.
    reached: i64,
    committed: i64,
    progressed: Option<Instant>,
}

/// A time in which a role made no progress on a partition.
pub(super) struct Pause {
    pub(super) role: String,
    pub(super) began: Instant,
    pub(super) length: Duration,
    /// Whether librdkafka hung meanwhile.
    pub(super) has_hang: bool,
}

/// The history of one program.
pub(super) struct History {
    partitions: u32,
    positions: BTreeMap<(String, u32), Position>,
    /// The number of records of each partition whose producer has finished.
    counts: BTreeMap<u32, i64>,
    /// In place of these two, if the program is that of a compacted topic.
    compacted: BTreeMap<u32, Compacted>,
    /// Records of all partitions.
    pub(super) acknowledged: u64,
    pub(super) hangs: Vec<Instant>,
    pub(super) pauses: Vec<Pause>,
    /// The first one; later ones mostly follow from it.
    pub(super) violation: Option<String>,
}

impl History {
    pub(super) fn new(partitions: u32) -> History {
        History {
            partitions,
            positions: BTreeMap::new(),
            counts: BTreeMap::new(),
            compacted: BTreeMap::new(),
            acknowledged: 0,
            hangs: Vec::new(),
            pauses: Vec::new(),
            violation: None,
        }
    }

    pub(super) fn add(&mut self, line: &str, now: Instant) {
        if let Err(why) = self.judge(line, now) {
            self.violation.get_or_insert(format!("{line:?}: {why}"));
        }
    }

    fn judge(&mut self, line: &str, now: Instant) -> Result<(), String> {
        let (role, event, partition, number) = parse(line).ok_or("this is no event")?;
        if role == "compacted" {
            self.acknowledged += u64::from(event == "wrote");
            return self.compacted.entry(partition).or_default().judge(event, number, now);
        }
        let position = self.positions.entry((role.to_owned(), partition)).or_default();
        match event {
            "read" if number < 0 => return Err("an aborted record was read".to_owned()),
            "read" if number != position.next => {
                return Err(format!(
                    "lost, doubled or reordered: the next record is {}",
                    position.next
                ));
            }
            "read" => position.next += 1,
            "seek" if number > position.reached => {
                return Err(format!("the records from {} on are skipped", position.reached));
            }
            "seek" => position.next = number,
            "fetched" if number < position.committed => {
                return Err(format!("the position went back from {}", position.committed));
            }
            "committed" => position.committed = position.committed.max(number),
            "finished" => drop(self.counts.insert(partition, number)),
            "hung" => self.hangs.push(now),
            "wrote" => self.acknowledged += 1,
            "fetched" => {}
            _ => return Err("this is no event".to_owned()),
        }
        position.reached = position.reached.max(position.next);
        if PROGRESS.contains(&(role, event))
            && let Some(began) = position.progressed.replace(now)
            && now - began >= PAUSE_MIN
        {
            let waits_for_it = matches!(role, "transactions" | "output");
            let has_hang = waits_for_it && self.hangs.last().is_some_and(|hang| *hang >= began);
            self.pauses.push(Pause { role: role.to_owned(), began, length: now - began, has_hang });
        }
        Ok(())
    }

    fn position(&self, role: &str, partition: u32) -> Option<&Position> {
        self.positions.get(&(role.to_owned(), partition))
    }

    /// A role that has made no progress on some partition since then.
    pub(super) fn stalled(&self, since: Instant) -> Option<String> {
        if !self.compacted.is_empty() {
            let (partition, _) = self.compacted.iter().find(|(_, it)| it.is_stalled(since))?;
            return Some(format!("partition {partition} is stalled"));
        }
        self.roles().find_map(|role| self.stalled_role(role, since))
    }

    /// The same for the role `producer` alone.
    pub(super) fn unwritten(&self, since: Instant) -> Option<String> {
        self.stalled_role("producer", since).filter(|_| self.compacted.is_empty())
    }

    pub(super) fn stalled_role(&self, role: &str, since: Instant) -> Option<String> {
        let progressed = |partition| self.position(role, partition)?.progressed;
        let partition = (0..self.partitions).find(|it| progressed(*it) < Some(since))?;
        Some(format!("{role} is stalled on partition {partition}"))
    }

    /// A role that has not read exactly what was written.
    pub(super) fn unread(&self) -> Option<String> {
        if !self.compacted.is_empty() {
            let (partition, _) = self.compacted.iter().find(|(_, it)| !it.is_complete())?;
            return Some(format!("partition {partition} is not compacted"));
        }
        (0..self.partitions).find_map(|partition| {
            let Some(count) = self.counts.get(&partition) else {
                return Some(format!("producer has not finished partition {partition}"));
            };
            READERS.iter().find_map(|role| {
                let read = self.position(role, partition).map_or(0, |position| position.reached);
                (read != *count).then(|| {
                    format!("{role} has read {read} of {count} records of partition {partition}")
                })
            })
        })
    }

    /// The roles that have pauses.
    pub(super) fn roles(&self) -> impl Iterator<Item = &'static str> {
        PROGRESS.into_iter().map(|(role, _)| role).filter(|_| self.compacted.is_empty())
    }
}

fn parse(line: &str) -> Option<(&str, &str, u32, i64)> {
    let [role, event, partition, number] = line.split(' ').collect::<Vec<_>>()[..] else {
        return None;
    };
    Some((role, event, partition.parse().ok()?, number.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(lines: &str) -> History {
        let mut history = History::new(1);
        lines.split(", ").for_each(|line| history.add(line, Instant::now()));
        history
    }

    #[test]
    fn each_kind_of_violation_is_found() {
        let sound =
            "a read 0 0, a read 0 1, a committed 0 1, a fetched 0 1, a seek 0 1, a read 0 1";
        assert_eq!(history(sound).violation, None);
        for wrong in ["a read 0 3", "a read 0 1", "a read 0 -1", "a fetched 0 0", "a seek 0 3", "a"]
        {
            assert!(history(&format!("{sound}, {wrong}")).violation.is_some(), "{wrong}");
        }
    }

    #[test]
    fn a_lost_last_record_stays_unread() {
        let reads = READERS.map(|role| format!("{role} read 0 0")).join(", ");
        assert_eq!(history(&format!("{reads}, producer finished 0 1")).unread(), None);
        assert!(history(&format!("{reads}, producer finished 0 2")).unread().is_some());
    }
}
