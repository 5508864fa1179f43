//! How much memory the node has, and how that is divided (docs/operations/memory.md). Owns reading the limits of the
//! process's cgroups.

use std::path::Path;

use thetis_types::quantity::bare;

use super::value::{self, ByteSize, Value, ValueError};

/// With less, a node has no room for its own buffers.
const MEMORY_MIN: ByteSize = ByteSize::mib(64);
const MEMORY_MAX: ByteSize = ByteSize::mib(1 << 30);

/// What a node assumes if the system does not tell: enough for the defaults of all other settings.
const MEMORY_ASSUMED: ByteSize = ByteSize::mib(8 << 10);

/// The value of `node.memory`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum NodeMemory {
    /// What the process really has.
    Auto,
    /// This much.
    Fixed(ByteSize),
}

impl Value for NodeMemory {
    const UNIT: &'static str = "size|auto";

    fn parse(text: &str) -> Result<Self, ValueError> {
        if bare(text).eq_ignore_ascii_case("auto") {
            return Ok(NodeMemory::Auto);
        }
        value::read(text, Some((MEMORY_MIN, MEMORY_MAX))).map(NodeMemory::Fixed)
    }

    fn show(&self) -> String {
        match self {
            NodeMemory::Auto => "auto".to_owned(),
            NodeMemory::Fixed(size) => size.show(),
        }
    }
}

impl NodeMemory {
    /// All of it.
    #[must_use]
    pub fn total(self) -> ByteSize {
        match self {
            NodeMemory::Auto => {
                let found = of_process(|path| std::fs::read_to_string(path).ok());
                found.map_or(MEMORY_ASSUMED, ByteSize).max(MEMORY_MIN)
            }
            NodeMemory::Fixed(size) => size,
        }
    }

    /// The limit for what clients make the node keep.
    #[must_use]
    pub fn kept(self) -> ByteSize {
        ByteSize(self.total().0 / 8 * 3)
    }

    /// The most that `clients.memory` is if nobody sets it.
    pub(super) fn for_requests(self) -> ByteSize {
        ByteSize(self.total().0 / 8).max(ByteSize::mib(16))
    }
}

/// The smallest of the machine's memory and the limits of the process's cgroups, in bytes.
fn of_process(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let machine = read(Path::new("/proc/meminfo")).and_then(|text| {
        let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
        total.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1 << 10)
    });
    let mut limits = Vec::from_iter(machine);
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else { continue };
        let (mount, file) = match controllers {
            "" => ("/sys/fs/cgroup", "memory.max"),
            _ if controllers.split(',').any(|it| it == "memory") => {
                ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
            }
            _ => continue,
        };
        // A parent's limit holds, too. In a container, the top of the mount may be the process's own group.
        for parent in Path::new(group.trim_start_matches('/')).ancestors() {
            let text = read(&Path::new(mount).join(parent).join(file));
            limits.extend(text.and_then(|text| text.trim().parse::<u64>().ok()));
        }
    }
    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::settings::Settings;

    fn found(files: &[(&str, &str)]) -> Option<u64> {
        let machine = [("/proc/meminfo", "MemTotal:       8 kB\nMemFree:  1 kB\n")];
        of_process(|path| {
            let file = files.iter().chain(&machine).find(|(name, _)| Path::new(name) == path);
            file.map(|(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn the_smallest_limit_of_machine_and_cgroups_counts() {
        assert_eq!((found(&[]), of_process(|_| None)), (Some(8_192), None));
        let service = ("/proc/self/cgroup", "0::/a.slice/b.service\n");
        let own = ("/sys/fs/cgroup/a.slice/b.service/memory.max", "max\n");
        assert_eq!(found(&[service, own]), Some(8_192));
        let parent = ("/sys/fs/cgroup/a.slice/memory.max", "5000\n");
        assert_eq!(found(&[service, own, parent]), Some(5_000));
        let container = ("/proc/self/cgroup", "0::/\n");
        assert_eq!(found(&[container, ("/sys/fs/cgroup/memory.max", "4000\n")]), Some(4_000));
        let first_version = ("/proc/self/cgroup", "5:cpu:/x\n4:memory:/docker/1f\n0::/\n");
        let top = "/sys/fs/cgroup/memory/memory.limit_in_bytes";
        assert_eq!(found(&[first_version, (top, "3000\n")]), Some(3_000));
        assert_eq!(found(&[first_version, (top, "9223372036854771712\n")]), Some(8_192));
    }

    #[test]
    fn memory_for_requests_follows_that_of_the_node_unless_it_is_set() {
        let for_requests = |values: &[(&str, &str)]| {
            let values = Vec::from_iter(values.iter().map(|(key, text)| (*key, text.to_string())));
            Settings::with(&values).ok().map(|it| it.clients_memory.0 >> 20)
        };
        assert_eq!(for_requests(&[("node.memory", "1GiB")]), Some(128));
        assert_eq!(for_requests(&[("node.memory", "64GiB")]), Some(512));
        assert_eq!(
            for_requests(&[("node.memory", "1GiB"), ("clients.memory", "512MiB")]),
            Some(512)
        );
        assert_eq!(for_requests(&[("node.memory", "1024")]), None);
    }
}
