//! Builds the components of a catalog. Each has its own state, and can use only those that are built before it.

use std::ops::Deref;
use std::sync::Arc;

use crate::moves::Arrivals;
use crate::{
    Admission, Announcements, Assignments, Change, Closings, CreationHold, Deletions, EarlierParts,
    GracePeriods, Handovers, Hooks, Leadership, LinkHolds, Losses, Moves, Registry, SettingSupport,
    TableProgress, Trimmer, Undo,
};
#[cfg(feature = "tokio")]
use crate::{Confirmations, IncomingPartitions};

/// The [`Registry`] of topics, to which it dereferences, and all that works on them.
#[expect(missing_docs, reason = "each type says what it is for")]
pub struct Components {
    pub registry: Arc<Registry>,
    pub hooks: Arc<Hooks>,
    pub announcements: Arc<Announcements>,
    pub assignments: Arc<Assignments>,
    pub leadership: Arc<Leadership>,
    pub admission: Arc<Admission>,
    pub setting_support: Arc<SettingSupport>,
    pub tables: Arc<TableProgress>,
    pub losses: Arc<Losses>,
    pub link_holds: Arc<LinkHolds>,
    pub handovers: Arc<Handovers>,
    pub(crate) arrivals: Arc<Arrivals>,
    pub moves: Arc<Moves>,
    pub earlier_parts: Arc<EarlierParts>,
    pub closings: Arc<Closings>,
    pub grace_periods: Arc<GracePeriods>,
    pub deletions: Arc<Deletions>,
    pub trimmer: Arc<Trimmer>,
    pub undo: Arc<Undo>,
    pub creation_hold: CreationHold,
    #[cfg(feature = "tokio")]
    pub confirmations: Arc<Confirmations>,
    #[cfg(feature = "tokio")]
    pub incoming: Arc<IncomingPartitions>,
}

impl Components {
    pub(crate) fn new(registry: Arc<Registry>) -> Components {
        let hooks = Hooks::new(&registry);
        let announcements = Announcements::new(&registry);
        let assignments = Assignments::new(&registry);
        let leadership = Leadership::new(&registry);
        let admission = Arc::<Admission>::default();
        let setting_support = SettingSupport::new(&registry);
        let tables = TableProgress::new(&registry);
        let losses = Losses::new(&registry);
        let link_holds = LinkHolds::new(&registry);
        let handovers = Handovers::new(&registry, &leadership);
        let arrivals = Arrivals::new(&registry, &leadership, &handovers);
        let moves = Moves::new(&registry, &hooks, &leadership, &handovers, &arrivals);
        let earlier_parts = EarlierParts::new(&registry, &hooks, &leadership, &arrivals);
        let closings = Closings::new(&registry, &leadership, &arrivals);
        let grace_periods = GracePeriods::new(&registry);
        let deletions = Deletions::new(&registry, &hooks, &closings, &grace_periods);
        let trimmer = Trimmer::new(
            &registry,
            &hooks,
            &admission,
            &tables,
            &losses,
            &link_holds,
            &grace_periods,
        );
        let undo = Undo::new(
            &registry,
            &hooks,
            &announcements,
            &tables,
            &closings,
            &grace_periods,
            &deletions,
            &trimmer,
        );
        Components {
            #[cfg(feature = "tokio")]
            confirmations: Confirmations::new(&leadership),
            #[cfg(feature = "tokio")]
            incoming: IncomingPartitions::new(&registry, &moves),
            registry,
            hooks,
            announcements,
            assignments,
            leadership,
            admission,
            setting_support,
            tables,
            losses,
            link_holds,
            handovers,
            arrivals,
            moves,
            earlier_parts,
            closings,
            grace_periods,
            deletions,
            trimmer,
            undo,
            creation_hold: CreationHold::default(),
        }
    }

    /// [`Registry::listen`], beginning with a [`Change::Moved`] if streams may have moved before.
    pub fn listen_from_start(&self, listener: impl Fn(&Change) + Send + Sync + 'static) {
        let listener = Arc::new(listener);
        let registered = listener.clone();
        self.listen(move |change| registered(change));
        if self.is_clustered() {
            listener(&Change::Moved);
        }
    }

    /// The changes from now on, for a task that lets go of what other nodes take over or delete. `None` if there never are any.
    #[cfg(feature = "tokio")]
    #[must_use]
    pub fn changes_by_other_nodes(&self) -> Option<tokio::sync::mpsc::UnboundedReceiver<Change>> {
        self.is_clustered().then(|| {
            let (tell, changes) = tokio::sync::mpsc::unbounded_channel();
            // The task has ended when the node stops.
            self.listen(move |change| drop(tell.send(change.clone())));
            changes
        })
    }
}

impl Deref for Components {
    type Target = Registry;

    #[inline]
    fn deref(&self) -> &Registry {
        &self.registry
    }
}
