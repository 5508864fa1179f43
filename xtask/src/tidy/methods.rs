//! The number of methods of a type. The limit on a file's length does not show it, because a type can have an `impl` in many files.

use std::collections::BTreeMap;

use super::File;
use super::shape::production;
use super::source::blank;

/// Inherent methods of one type, outside tests. Types of one name in one crate count together.
const METHODS_MAX: usize = 80;

/// The types that have too many methods.
pub(crate) fn check(files: &[File]) -> Vec<String> {
    let oversized = count(files).into_iter().filter(|(_, count)| *count > METHODS_MAX);
    oversized
        .map(|(name, count)| {
            format!("{name} has {count} methods, more than {METHODS_MAX}; split the type")
        })
        .collect()
}

/// By `crate::Type`. Relies on rustfmt's indentation.
fn count(files: &[File]) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for file in files.iter().filter(|it| it.path.ends_with(".rs") && !it.is_test()) {
        let folder = file.path.strip_prefix("crates/").and_then(|it| it.split_once("/src/"));
        let Some(krate) = folder.and_then(|it| it.0.rsplit('/').next()) else { continue };
        let (text, mut current) = (blank(production(&file.text)), None);
        for line in text.lines() {
            if line.starts_with("impl") || line.starts_with('}') {
                current = inherent_type(line);
            } else if let Some(name) = current.filter(|_| is_method(line)) {
                *counts.entry(format!("{krate}::{name}")).or_default() += 1;
            }
        }
    }
    counts
}

/// The type whose own methods begin with this line.
fn inherent_type(line: &str) -> Option<&str> {
    let rest = line.strip_prefix("impl").filter(|it| !it.contains(" for "))?;
    let rest = rest.trim_end_matches(" {");
    let path = if rest.starts_with('<') { rest.rsplit_once("> ")?.1 } else { rest };
    path.trim().split('<').next()?.rsplit("::").next()
}

fn is_method(line: &str) -> bool {
    let item = line.strip_prefix("    ").filter(|it| !it.starts_with(' '));
    item.is_some_and(|it| it.split(' ').any(|word| word == "fn"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_methods_of_a_type_add_up_over_its_files() {
        let file = |path, head, methods| {
            File::new(path, &format!("{head} {{\n{}}}\n", "    pub fn a() {}\n".repeat(methods)))
        };
        let files = [
            file("crates/core/a/src/one.rs", "impl Big", METHODS_MAX),
            file("crates/core/a/src/tests.rs", "impl Big", 1),
            file("crates/core/a/src/two.rs", "impl Drop for Big", 1),
            file("crates/core/b/src/lib.rs", "impl Big", 1),
            file("crates/core/a/src/three.rs", "impl<T: Into<u8>> crate::Big<T>", 1),
        ];
        assert_eq!(check(&files[..4]).len(), 0);
        assert_eq!(check(&files), ["a::Big has 81 methods, more than 80; split the type"]);
    }
}
