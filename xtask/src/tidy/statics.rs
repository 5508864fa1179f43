//! Finds a `static` with a lock that a simulation schedules. Simulations run side by side in one process. A thread that finds such a
//! lock held by another simulation is never woken, so a seed would fail by chance.

use super::File;

const SCHEDULED: [&str; 3] = ["Mutex", "RwLock", "Condvar"];

pub(super) fn check(file: &File) -> Vec<String> {
    let names =
        |line: &str, name: &str| line.split(|it: char| !it.is_alphanumeric()).any(|it| it == name);
    let imports = || file.text.lines().filter(|it| it.starts_with("use thetis_types::sync::"));
    let is_scheduled = |line: &str| {
        SCHEDULED.iter().any(|lock| names(line, lock) && imports().any(|it| names(it, lock)))
    };
    let is_static = |line: &str| {
        line.split_whitespace().take(2).any(|it| it == "static") && !line.contains("//")
    };
    let lines = (1..).zip(file.text.lines());
    lines
        .filter(|(_, line)| is_static(line) && is_scheduled(line))
        .map(|(number, _)| {
            format!("{}:{number}: simulations would share this lock; use StaticMutex", file.path)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_static_holds_no_scheduled_lock() {
        let findings = |import: &str, lock: &str| {
            let text =
                format!("use {import};\npub(super) static OPEN: PerProcess<{lock}<u64>> = make();");
            check(&File::new("a.rs", &text)).len()
        };
        assert_eq!(findings("thetis_types::sync::quiet::Mutex", "Mutex"), 1);
        assert_eq!(findings("thetis_types::sync::{Mutex, StaticMutex}", "StaticMutex"), 0);
        assert_eq!(findings("parking_lot::Mutex", "Mutex"), 0);
    }
}
