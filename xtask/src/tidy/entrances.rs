//! Code above the core reaches a partition through its handle. Finds the calls that would bypass the handle's rules.

use super::File;
use super::shape::production;
use super::source::blank;

const ABOVE_CORE: [&str; 3] = ["crates/protocols/", "crates/tables/", "crates/thetis/"];

const DIRECT_CALLS: [&str; 10] = [
    "stream.append(&",
    "stream().append(",
    "stream.try_append(",
    "stream().try_append(",
    "stream.trim(",
    "stream().trim(",
    ".trim_until(",
    ".is_clustered()",
    "leadership.confirm(",
    "leadership.confirm_served(",
];

/// They write the coordinators' logs and the markers of transactions, which no rule may refuse.
const EXEMPT: [&str; 2] = ["kafka/src/coordinator/running.rs", "kafka/src/partition/markers.rs"];

pub(super) fn check(file: &File) -> Vec<String> {
    let path = &file.path;
    let is_source = path.contains("/src/") && !file.is_test();
    let is_above_core = ABOVE_CORE.iter().any(|it| path.starts_with(it));
    if !is_source || !is_above_core || EXEMPT.iter().any(|it| path.ends_with(it)) {
        return Vec::new();
    }
    let code: String = blank(production(&file.text)).split_whitespace().collect();
    // Without an argument, `trim` only reads an offset.
    let code = code.replace(".trim()", "");
    let found = DIRECT_CALLS.iter().filter(|call| code.contains(*call));
    found.map(|call| format!("{path}: `{call}` is for the core; use `catalog.partition`")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_core_trims_a_stream_directly() {
        let code = "stream\n    .trim(end)?;";
        assert_eq!(check(&File::new("crates/protocols/text/src/a.rs", code)).len(), 1);
        assert!(check(&File::new("crates/core/catalog/src/a.rs", code)).is_empty());
    }
}
