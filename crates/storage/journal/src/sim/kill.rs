//! A process crash while the machine keeps running. Nothing that was handed to the system is lost, and nothing more
//! becomes durable.

use super::SimDisk;

impl SimDisk {
    /// The disk that the next process would find if this process died now. Unsynced data is still there, but a later
    /// power failure may lose it.
    #[must_use]
    pub fn kill(&self) -> SimDisk {
        let mut state = self.0.state.lock();
        state.absorb();
        let (names, durable_names) = (state.names.clone(), state.durable_names.clone());
        let inodes = state.inodes.clone();
        SimDisk::from(state.successor(names, durable_names, inodes))
    }
}
