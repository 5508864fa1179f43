//! The three files of a member: log, metadata and card. Owns telling whether they are sound and belong together, and
//! replacing those that are not, so that the leader can fill them again. A replaced file is kept in `set-aside`.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

use openraft::Vote;
use openraft::type_config::alias::LogIdOf;
use thetis_meta::replica::{Access, Founding, Replica};
use thetis_meta::{EMBEDDED_FILE, MetaError, Refusal};

use crate::card::{CARD_FILE, Card};
use crate::log::{Facts, Gap, LOG_FILE, Log, LogFile};
use crate::types::{Position, Types, encode, unavailable};
use crate::verify::FileDamage;

/// The directory of files that were replaced. Nothing reads or deletes them.
const SET_ASIDE: &str = "set-aside";

/// The directory of the files of a forced new cluster, from when they count until they are in their places.
pub(crate) const FORCED: &str = "forced";

/// What an operator does when no other member can help.
pub(crate) const FORCE_ADVICE: &str = "`thetis cluster force-new`";

/// Whether `directory` has a record of being a member's, whatever became of its metadata.
#[must_use]
pub fn has_identity(directory: &Path) -> bool {
    directory.join(CARD_FILE).exists() || directory.join(FORCED).exists()
}

/// A file, or what is wrong with it.
pub(crate) type Examined<T> = Result<T, String>;

/// What a directory holds.
pub(crate) struct Found {
    /// From the card, or from the log where that is newer.
    pub(crate) card: Card,
    pub(crate) card_damage: Option<String>,
    pub(crate) log: Examined<(LogFile, Facts)>,
    pub(crate) replica: Examined<(Replica, Position)>,
}

/// What a member knows that opens its files again while it runs.
pub(crate) struct Before {
    pub(crate) replica: Arc<Replica>,
    pub(crate) card: Card,
    /// The last entry of the log.
    pub(crate) last: Option<LogIdOf<Types>>,
    /// Whether damage was seen in the log.
    pub(crate) is_log_suspect: bool,
    /// What the log was known to lack.
    pub(crate) gap: Option<Gap>,
    /// How the metadata contradicts the leader's log.
    pub(crate) divergence: Option<String>,
}

/// The files, ready for use.
pub(crate) struct Files {
    pub(crate) log: Log,
    pub(crate) replica: Arc<Replica>,
    pub(crate) gap: Option<Gap>,
    /// What was found and replaced.
    pub(crate) damage: Vec<FileDamage>,
}

impl Found {
    /// Opens and compares the files; replaces none.
    pub(crate) fn examine(
        directory: &Path,
        access: Access,
        before: Option<&Before>,
    ) -> Result<Found, MetaError> {
        let read = Card::read(directory);
        let mut card_damage = read.as_ref().err().map(|error| format!("{CARD_FILE}: {error}"));
        let lacks_card = matches!(read, Ok(None));
        let card = before.map(|before| before.card.clone()).or(read.ok().flatten());
        let replica = match (access, before) {
            (Access::Look, _) => Replica::look(directory),
            (Access::Write, None) => Replica::open(directory),
            (Access::Write, Some(before)) => before.replica.reopen(),
        };
        let replica = match replica {
            Err(MetaError::Refused(Refusal::OfNoMember)) if card.is_some() => {
                Err(format!("{EMBEDDED_FILE} is not a member's"))
            }
            Err(_) if card.is_none() && !directory.join(EMBEDDED_FILE).exists() => {
                return Err(Refusal::OfNoMember.into());
            }
            opened => examined(opened.and_then(with_position))?,
        };
        let mut log = examined(LogFile::open(directory, access))?;
        let logged = log.as_ref().ok().map(|(_, facts)| facts);
        let replica = match (replica, &card) {
            (Ok((_, position)), Some(card)) if is_foreign(&position, card, logged)? => {
                Err(format!("{EMBEDDED_FILE} belongs to another cluster"))
            }
            (replica, _) => replica,
        };
        // The first card is written just after the log's first generation.
        if lacks_card && log.as_ref().is_ok_and(|(_, facts)| facts.generation > 1) {
            card_damage = Some(format!("{CARD_FILE} is lost"));
        }
        if let (Ok((_, facts)), Some(card)) = (&log, &card) {
            // Release 0.2.0 writes no card and no generation, so it may have left another member's card behind.
            let is_older = match facts.identity == card.identity {
                true => facts.generation < card.generation,
                false => facts.generation > 0,
            };
            if is_older || before.is_some_and(|it| it.is_log_suspect && facts.last < it.last) {
                log = Err(format!("{LOG_FILE} is older than it was"));
            }
        }
        let mut card = match (&log, card) {
            (Ok((_, facts)), Some(card)) if card.identity == facts.identity => {
                Card { members: card.members, ..Card::of(facts) }
            }
            (Ok((_, facts)), _) => Card::of(facts),
            (Err(_), Some(card)) => card,
            (Err(damage), None) => {
                return Err(beyond_repair(format!(
                    "{damage}, and {CARD_FILE} does not identify this member; start the node with an empty data directory, so \
                     that it joins as a new one, and remove the old one from the cluster"
                )));
            }
        };
        if let Ok((_, position)) = &replica
            && position.members.log_id() >= card.members.log_id()
        {
            card.members = position.members.clone();
        }
        Ok(Found { card, card_damage, log, replica })
    }

    /// Whether the log has deleted entries whose effect the metadata lacks.
    pub(crate) fn is_metadata_older(&self) -> bool {
        matches!((&self.log, &self.replica), (Ok((_, facts)), Ok((_, at))) if at.applied < facts.purged)
    }

    /// What the member lacks once its log is replaced.
    fn gap(&self, before: Option<&Before>) -> Option<Gap> {
        let applied = self.replica.as_ref().ok().and_then(|(_, position)| position.applied);
        let gap = match (&self.log, before) {
            (Ok((_, facts)), _) => facts.gap.max(facts.last.map(Gap::UpTo)),
            (Err(_), Some(before)) => before.gap.max(before.last.map(Gap::UpTo)),
            (Err(_), None) => Some(Gap::Unknown),
        };
        gap.filter(|gap| Some(*gap) > applied.map(Gap::UpTo))
    }

    /// Refuses a repair that needs other members where there are none.
    fn check_repairable(&self, gap: Option<Gap>) -> Result<(), MetaError> {
        if !self.card.members.voter_ids().eq([self.card.identity.member.0]) {
            return Ok(());
        }
        match (&self.replica, &self.log) {
            (Err(damage), _) => Err(beyond_repair(format!(
                "{damage}, and no other node has a vote; put back {EMBEDDED_FILE} from a backup and run {FORCE_ADVICE}, or run \
                 `thetis recover` with the cluster's object store"
            ))),
            (_, Err(damage)) if gap.is_some() => Err(beyond_repair(format!(
                "{damage}, and no other node has a vote; run {FORCE_ADVICE} to continue with {EMBEDDED_FILE}, which may lack the \
                 changes of the last second before a crash"
            ))),
            _ => Ok(()),
        }
    }
}

impl Files {
    /// Opens the files and replaces those that are damaged. What cannot be repaired is [`Refusal::Corrupt`].
    pub(crate) fn open(directory: &Path, before: Option<&Before>) -> Result<Files, MetaError> {
        finish_forcing(directory).map_err(unavailable)?;
        let mut found = Found::examine(directory, Access::Write, before)?;
        if found.is_metadata_older() {
            found.replica = Err(format!("{EMBEDDED_FILE} is older than it was"));
        }
        if let Some(divergence) = before.and_then(|before| before.divergence.clone()) {
            found.replica = Err(divergence);
        }
        let gap = found.gap(before);
        found.check_repairable(gap)?;
        let Found { card, card_damage, log, replica } = found;
        let damage = FileDamage::list(&[
            (CARD_FILE, card_damage.as_ref()),
            (LOG_FILE, log.as_ref().err()),
            (EMBEDDED_FILE, replica.as_ref().err()),
        ]);
        // The log first: it notes the gap before the metadata goes back. Its entries are of no use without the metadata.
        let (file, facts) = match log {
            Ok(log) if replica.is_ok() => log,
            old => {
                drop(old);
                let applied = replica.as_ref().ok().and_then(|(_, position)| position.applied);
                replace_log(directory, &card, applied, gap).map_err(unavailable)?;
                LogFile::open(directory, Access::Write)?
            }
        };
        let replica = Arc::new(match replica {
            Ok((replica, _)) => replica,
            Err(_) => replace_metadata(directory, before)?,
        });
        let log = Log::start(directory, file, &facts, Arc::clone(&replica)).map_err(unavailable)?;
        log.stamp(&card.members).map_err(unavailable)?;
        Ok(Files { log, replica, gap: facts.gap, damage })
    }
}

/// Whether the metadata at `position` is another cluster's than `card`. Ids are random, so two clusters have no member in
/// common.
fn is_foreign(position: &Position, card: &Card, log: Option<&Facts>) -> Result<bool, MetaError> {
    let has = |member: &u64| position.members.get_node(member).is_some();
    let known = card.members.nodes().map(|(member, _)| member);
    if position.members.nodes().next().is_none() || known.chain([&card.identity.member.0]).any(has)
    {
        return Ok(false);
    }
    match log
        .filter(|it| it.identity.cluster != card.identity.cluster && has(&it.identity.member.0))
    {
        // Release 0.2.0 writes no card and no generation, so the card is that of an earlier member.
        Some(facts) if facts.generation == 0 => Ok(false),
        Some(_) => Err(beyond_repair(format!(
            "{CARD_FILE} belongs to another cluster than {EMBEDDED_FILE} and {LOG_FILE}, and nothing was changed; move away \
             what is not this node's"
        ))),
        None => Ok(card.members.nodes().next().is_some()),
    }
}

fn replace_log(
    directory: &Path,
    card: &Card,
    applied: Option<LogIdOf<Types>>,
    gap: Option<Gap>,
) -> io::Result<()> {
    // Not as granted by a quorum: a former leader must not take itself for the leader.
    let leader = card.vote.map(|vote| vote.leader_id).max(applied.map(|id| id.leader_id));
    let vote = leader.map(|leader| Vote::new(leader.term, leader.node_id));
    set_aside(directory, LOG_FILE)?;
    let facts = Facts { vote, generation: card.generation, gap, ..Facts::new(card.identity) };
    LogFile::create(directory, &facts)
}

fn replace_metadata(directory: &Path, before: Option<&Before>) -> Result<Replica, MetaError> {
    set_aside(directory, EMBEDDED_FILE).map_err(unavailable)?;
    Replica::claim(directory, Founding::Empty, &encode(&Position::default()))?;
    before.map_or_else(|| Replica::open(directory), |before| before.replica.reopen())
}

/// Moves a file, if it is there, to `set-aside/NAME.NUMBER`.
pub(crate) fn set_aside(directory: &Path, name: &str) -> io::Result<()> {
    let path = directory.join(name);
    if !path.exists() {
        return Ok(());
    }
    let kept = directory.join(SET_ASIDE);
    fs::create_dir_all(&kept)?;
    let free =
        (1..u32::MAX).map(|number| kept.join(format!("{name}.{number}"))).find(|it| !it.exists());
    let free = free.ok_or(io::ErrorKind::AlreadyExists)?;
    fs::rename(&path, &free)?;
    tracing::warn!(file = %free.display(), "set a file of the cluster's metadata aside");
    File::open(&kept)?.sync_all()?;
    File::open(directory)?.sync_all()
}

/// Puts the files of a forced new cluster in their places, or those that a crash has left.
pub(crate) fn finish_forcing(directory: &Path) -> io::Result<()> {
    let forced = directory.join(FORCED);
    if !forced.exists() {
        return Ok(());
    }
    for name in [CARD_FILE, LOG_FILE, EMBEDDED_FILE] {
        if forced.join(name).exists() {
            set_aside(directory, name)?;
            fs::rename(forced.join(name), directory.join(name))?;
            File::open(directory)?.sync_all()?;
        }
    }
    fs::remove_dir(&forced)?;
    File::open(directory)?.sync_all()
}

fn with_position(replica: Replica) -> Result<(Replica, Position), MetaError> {
    let position = Position::of(&replica.position()?).map_err(unavailable)?;
    Ok((replica, position))
}

/// Tells damage from other errors, which say nothing about a file.
fn examined<T>(opened: Result<T, MetaError>) -> Result<Examined<T>, MetaError> {
    match opened {
        Err(MetaError::Refused(Refusal::Corrupt { what })) => Ok(Err(what)),
        opened => opened.map(Ok),
    }
}

pub(crate) fn beyond_repair(what: String) -> MetaError {
    Refusal::Corrupt { what }.into()
}
