//! How much memory this process may use on Linux.

use std::path::Path;

/// The smallest of the machine's memory and the limits of the process's cgroups, in bytes.
#[must_use]
pub fn memory_limit() -> Option<u64> {
    of_process(|path| std::fs::read_to_string(path).ok())
}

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
}
