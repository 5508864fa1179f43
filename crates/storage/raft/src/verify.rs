//! Checks all of a member's files when an operator asks. Repairs nothing itself: a running member's `repair` does that.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use thetis_meta::replica::{Access, Replica};
use thetis_meta::{EMBEDDED_FILE, MetaError, Refusal};
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};

use crate::card::CARD_FILE;
use crate::chores;
use crate::files::{FORCED, Found, has_identity};
use crate::log::LOG_FILE;
use crate::member::Member;
use crate::types::unavailable;

const FILES: [&str; 3] = [LOG_FILE, EMBEDDED_FILE, CARD_FILE];

/// The pause between two looks at a repair.
const REPAIR_LOOK_EVERY: Duration = Duration::from_millis(50);

/// A damaged file of a member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileDamage {
    /// Its name in the member's directory.
    pub file: &'static str,
    /// What is wrong.
    pub why: String,
}

/// What [`Member::scrub`] has read and found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Scrubbed {
    /// Files read.
    pub files: usize,
    /// Their bytes.
    pub bytes: u64,
    /// Repairs that were completed meanwhile.
    pub repaired: u64,
    /// What is still damaged.
    pub damaged: Vec<FileDamage>,
}

impl FileDamage {
    /// The damage of those files that have a finding.
    pub(crate) fn list(findings: &[(&'static str, Option<&String>)]) -> Vec<FileDamage> {
        let damage =
            findings.iter().filter_map(|&(file, why)| Some(FileDamage { file, why: why?.clone() }));
        damage.collect()
    }
}

impl Member {
    /// Reads all files of this member from the device now, and waits up to `timeout` until what is damaged is repaired.
    ///
    /// # Errors
    /// The member has stopped.
    pub fn scrub(&self, timeout: Duration) -> Result<Scrubbed, MetaError> {
        let host = self.host.clone();
        let findings = Arc::clone(&self.findings);
        let directory = self.directory.clone();
        self.engine.wait(async move {
            let (_, repaired_before) = findings.progress();
            let run = host.run();
            let bytes = block_in_place(|| {
                let metadata = run.leader.applied.replica.file();
                run.log.file().scrub_all(&directory.join(LOG_FILE))
                    + metadata.scrub_all(&directory.join(EMBEDDED_FILE))
            });
            drop(run);
            let until = Instant::now() + timeout;
            loop {
                // The files first: damage enters the findings before it leaves a file.
                let run = host.run();
                let mut seen = chores::damage(&run);
                seen.extend(block_in_place(|| chores::card_damage(&run, &directory)));
                drop(run);
                let (noted, repaired) = findings.progress();
                let damage = if noted.is_empty() { seen } else { noted };
                if damage.is_empty() || Instant::now() >= until {
                    return Ok(Scrubbed {
                        files: FILES.len(),
                        bytes,
                        repaired: repaired - repaired_before,
                        damaged: damage,
                    });
                }
                sleep(REPAIR_LOOK_EVERY).await;
            }
        })
    }
}

/// The damage that the stopped member in `directory` would find at its start; none if the directory is no member's. Changes
/// no file.
///
/// # Errors
/// [`Refusal::InUse`] while the member runs; [`Refusal::Unavailable`] when a file could not be checked.
pub fn verify(directory: &Path) -> Result<Vec<FileDamage>, MetaError> {
    if directory.join(FORCED).exists() {
        let why = "a forced new cluster is not complete; start the node to complete it";
        return Err(unavailable(io::Error::other(why)));
    }
    let has_member_files = has_identity(directory) || directory.join(LOG_FILE).exists();
    if !has_member_files && Replica::look(directory).is_err() {
        return Ok(Vec::new());
    }
    let found = match Found::examine(directory, Access::Look, None) {
        Err(MetaError::Refused(Refusal::OfNoMember)) => return Ok(Vec::new()),
        Err(MetaError::Refused(Refusal::Corrupt { what })) => {
            return Ok(vec![FileDamage { file: LOG_FILE, why: what }]);
        }
        found => found?,
    };
    let older = found.is_metadata_older().then(|| format!("{EMBEDDED_FILE} is older than it was"));
    let gap = found.log.as_ref().ok().and_then(|(_, facts)| facts.gap);
    let unrepaired = gap.map(|_| format!("{LOG_FILE} was damaged, and its repair is not complete"));
    Ok(FileDamage::list(&[
        (LOG_FILE, found.log.err().or(unrepaired).as_ref()),
        (EMBEDDED_FILE, found.replica.err().or(older).as_ref()),
        (CARD_FILE, found.card_damage.as_ref()),
    ]))
}
