//! Limits the memory of a process as a container does, with a control group of version 1 or 2.

use std::fs;
use std::path::{Path, PathBuf};

/// A control group with one process. That returns to the test's own group when this is dropped.
pub(super) struct MemoryLimit {
    own: PathBuf,
    group: PathBuf,
}

impl MemoryLimit {
    /// The process must have just started: memory that it has already stays with its old group.
    pub(super) fn start(process: u32, bytes: u64) -> MemoryLimit {
        let groups = fs::read_to_string("/proc/self/cgroup").expect("this is Linux");
        let path_after = |start| groups.lines().find_map(|it| Some(it.split_once(start)?.1));
        let name = format!("thetis-{process}");
        let (own, group, limit) = if let Some(path) = path_after(":memory:/") {
            let own = Path::new("/sys/fs/cgroup/memory").join(path);
            (own.clone(), own.join(name), "memory.limit_in_bytes")
        } else {
            // In version 2, a group with processes can have no children with limits.
            let root = Path::new("/sys/fs/cgroup");
            (root.join(path_after("0::/").expect("it has a group")), root.join(name), "memory.max")
        };
        fs::create_dir(&group).expect("this fault needs control groups");
        fs::write(group.join(limit), bytes.to_string()).expect("the group has a limit");
        fs::write(group.join("cgroup.procs"), process.to_string()).expect("the process runs");
        MemoryLimit { own, group }
    }

    /// The bytes that the group holds.
    pub(super) fn used_bytes(&self) -> u64 {
        let read = |name| fs::read_to_string(self.group.join(name)).ok()?.trim().parse().ok();
        read("memory.usage_in_bytes").or_else(|| read("memory.current")).unwrap_or(0)
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        // The process may have ended.
        for process in
            fs::read_to_string(self.group.join("cgroup.procs")).iter().flat_map(|it| it.lines())
        {
            let _ignored = fs::write(self.own.join("cgroup.procs"), process);
        }
        let _ignored = fs::remove_dir(&self.group);
    }
}
