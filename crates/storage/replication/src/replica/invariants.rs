//! What must hold before a replica changes its epochs or replaces its files. A broken invariant stops the replica.

use thetis_journal::Disk;
use thetis_types::{BrokenInvariant, invariant};

use super::{State, is_content};
use crate::identity::Identity;
use crate::wire::Refusal;

fn check_successor(old: &Identity, new: &Identity) -> Result<(), BrokenInvariant> {
    let (was, next) = ((old.fence, old.contents), (new.fence, new.contents));
    invariant!(
        "FENCE",
        old.fence <= new.fence && old.contents <= new.contents && new.contents <= new.fence,
        "the fence and the contents would go from the epochs {was:?} to {next:?}"
    )?;
    invariant!(
        "ONE-AUTHORITY",
        old.fence < new.fence || old.session == 0 || old.session == new.session,
        "epoch {} would get a second leader",
        new.fence
    )?;
    let is_needed = |name: &&String| !is_content(name) || new.moves.iter().any(|it| it.1 == **name);
    let needed = new.removals.iter().find(is_needed);
    invariant!("COLLECT-SAFE", needed.is_none(), "new contents would remove {needed:?}")
}

impl State {
    /// Refuses an identity that may not follow the present one.
    pub(super) fn check_identity(&self, new: &Identity) -> Result<(), Refusal> {
        self.stop.check(check_successor(&self.identity, new))
    }

    /// Makes `new` the identity, durably.
    pub(super) fn advance(&mut self, disk: &dyn Disk, new: Identity) -> Result<(), Refusal> {
        self.check_identity(&new)?;
        new.write(disk)?;
        self.identity = new;
        Ok(())
    }

    /// Refuses the contents as of the change `number` if the same leader may have counted a later one.
    pub(super) fn check_not_older(&self, number: u64) -> Result<(), Refusal> {
        let last = self.acknowledged;
        self.stop.check(invariant!(
            "ACK-DURABLE",
            last <= number,
            "the contents as of change {number} would replace those as of change {last}"
        ))
    }
}
