//! Cycles of imports among the files of the core crates.
//!
//! A file depends on the files that define what its `use` lines name. A re-export is followed to the definition, and is no
//! dependency itself. Paths outside `use` lines and calls of methods are not seen.

use std::collections::{BTreeMap, BTreeSet};

use super::File;
use super::shape::production;
use super::source::blank;

/// Files that may all depend on each other.
const CYCLE_FILES_MAX: usize = 3;

/// Re-exports that are followed for one name.
const RE_EXPORTS_MAX: usize = 8;

/// One name of a `use` line. Paths are written like those of files, from the root of the repository.
struct Import {
    path: String,
    is_re_export: bool,
}

type Modules<'a> = BTreeMap<&'a str, Vec<Import>>;

/// The cycles that have too many files.
pub(crate) fn check(files: &[File]) -> Vec<String> {
    let mut modules = Modules::new();
    for file in files.iter().filter(|it| it.path.starts_with("crates/core/") && !it.is_test()) {
        let Some(module) = file.path.strip_suffix(".rs") else { continue };
        let module = module.trim_end_matches("/lib");
        modules.insert(module, imports(module, &blank(production(&file.text))));
    }
    let reached: BTreeMap<_, _> = modules.keys().map(|it| (*it, reachable(&modules, it))).collect();
    let mut findings = Vec::new();
    for (module, others) in &reached {
        let cycle: Vec<&str> =
            others.iter().copied().filter(|it| reached[it].contains(module)).collect();
        if cycle.len() > CYCLE_FILES_MAX && cycle[0] == *module {
            findings.push(format!(
                "more than {CYCLE_FILES_MAX} files import each other: {}",
                cycle.join(", ")
            ));
        }
    }
    findings
}

/// Relies on the house style, which nests no braces in a `use` line.
fn imports(module: &str, text: &str) -> Vec<Import> {
    let mut all = Vec::new();
    for head in ["\nuse ", "\npub use ", "\npub(crate) use ", "\npub(super) use "] {
        for tree in text.split(head).skip(1).filter_map(|rest| rest.split(';').next()) {
            let (prefix, names) = tree.split_once('{').unwrap_or(("", tree));
            for name in names.split([',', '}']).filter_map(|it| it.split_whitespace().next()) {
                let path = absolute(module, &format!("{prefix}{name}"));
                all.push(Import { path, is_re_export: head.contains("pub") });
            }
        }
    }
    all
}

fn absolute(module: &str, path: &str) -> String {
    let mut words: Vec<&str> = module.split('/').collect();
    for word in path.split("::") {
        match word {
            "crate" => words.truncate("crates/core/NAME/src".split('/').count()),
            "super" => drop(words.pop()),
            "self" => {}
            _ => words.push(word),
        }
    }
    words.join("/")
}

/// The module that defines `path`; `None` for a name of another crate.
fn definer<'a>(modules: &'a Modules<'_>, mut path: &'a str) -> Option<&'a str> {
    for _ in 0..RE_EXPORTS_MAX {
        if modules.contains_key(path) {
            return Some(path);
        }
        let (module, name) = path.rsplit_once('/')?;
        match modules.get(module)?.iter().find(|it| it.path.rsplit('/').next() == Some(name)) {
            Some(import) => path = &import.path,
            None => return Some(module),
        }
    }
    None
}

fn reachable<'a>(modules: &'a Modules<'_>, start: &'a str) -> BTreeSet<&'a str> {
    let mut reached = BTreeSet::new();
    let mut unvisited = vec![start];
    while let Some(module) = unvisited.pop() {
        if reached.insert(module) {
            let used = modules[module].iter().filter(|it| !it.is_re_export);
            unvisited.extend(used.filter_map(|it| definer(modules, &it.path)));
        }
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(last: &str) -> usize {
        let files = [
            ("lib", "pub use a::A;"),
            ("a", "use crate::b::{self, B};"),
            ("b", "use c::C;"),
            ("b/c", "use std::fmt;\nuse super::d::{\n    D as Other,\n};"),
            ("b/d", last),
        ];
        let file = |(name, text)| {
            File::new(&format!("crates/core/x/src/{name}.rs"), &format!("//! About.\n{text}\n"))
        };
        check(&files.map(file)).len()
    }

    #[test]
    fn a_cycle_of_four_files_is_found_even_behind_a_re_export() {
        assert_eq!(findings("use super::B;"), 0);
        assert_eq!(findings("// use crate::a::A;"), 0);
        assert_eq!(findings("use crate::a::A;"), 1);
        assert_eq!(findings("use crate::A;"), 1);
    }
}
