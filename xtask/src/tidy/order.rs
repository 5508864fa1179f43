//! The direction of imports inside a crate: where its `lib.rs` lists its modules from bottom to top, each uses only
//! those before it.

use super::File;
use super::shape::production;
use super::source::{blank, declarations};

/// Heads the table.
const HEAD: &str = "//! | from bottom to top |";

/// Modules that use one behind them in the table, and those without a row.
pub(crate) fn check(files: &[File]) -> Vec<String> {
    let mut findings = Vec::new();
    for lib in files.iter().filter(|file| file.path.ends_with("/src/lib.rs")) {
        let Some((_, text)) = lib.text.split_once(HEAD) else { continue };
        let rows = text.lines().filter_map(|line| line.strip_prefix("//! | `"));
        let table: Vec<&str> = rows.map(module_path).collect();
        let folder = lib.path.trim_end_matches("lib.rs");
        let own = files.iter().filter(|file| file.path.starts_with(folder) && !file.is_test());
        let modules: Vec<Module> = own.filter(|it| it.path != lib.path).map(Module::new).collect();
        findings.extend(modules.iter().flat_map(|it| it.check(folder, &table, &modules)));
    }
    findings
}

struct Module<'a> {
    path: &'a str,
    text: String,
}

impl Module<'_> {
    fn new(file: &File) -> Module<'_> {
        Module { path: &file.path, text: blank(production(&file.text)) }
    }

    /// Its place in the table. A folder is one module with its file.
    fn place(&self, folder: &str, table: &[&str]) -> Option<usize> {
        let path = self.path[folder.len()..].replace('/', "::");
        let path = module_path(&path);
        // A file that only groups modules with rows of their own stands with the first of them.
        table.iter().position(|row| is_within(path, row) || is_within(row, path))
    }

    fn check(&self, folder: &str, table: &[&str], modules: &[Module<'_>]) -> Vec<String> {
        let path = self.path;
        let Some(place) = self.place(folder, table) else {
            return vec![format!("{path}: a module needs a row in the table of {folder}lib.rs")];
        };
        // `crate` by another name.
        let root = "super::".repeat(path[folder.len()..].split('/').count());
        let text = self.text.replace(&root, "crate::");
        let used = text.split("crate::").skip(1).map(module_path);
        let wrong = used.filter(|used| !table[..=place].iter().any(|row| is_within(used, row)));
        let mut findings: Vec<String> = wrong
            .map(|used| {
                format!("{path}: `{used}` does not come before it in the table of {folder}lib.rs")
            })
            .collect();
        let (before, behind): (Vec<_>, Vec<_>) =
            modules.iter().partition(|it| it.place(folder, table) <= Some(place));
        for above in behind {
            // Where a module before has a function of that name, it is likely to be meant.
            let calls = |name: &&str| {
                text.contains(&format!(".{name}("))
                    && !before.iter().any(|it| it.text.contains(&format!("fn {name}(")))
            };
            findings.extend(above.added_methods().into_iter().filter(calls).map(|name| {
                format!("{path}: calls `{name}` of {}, which does not come before it", above.path)
            }));
        }
        findings
    }

    /// Methods for the rest of the crate on types that are declared elsewhere: who calls one needs no import.
    fn added_methods(&self) -> Vec<&str> {
        let declared = ["struct", "enum"].map(|kind| declarations(&self.text, kind)).concat();
        let mut is_elsewhere = false;
        let mut names = Vec::new();
        for line in self.text.lines() {
            let generic = line.strip_prefix("impl<").and_then(|rest| rest.split_once("> "));
            if let Some(name) = line.strip_prefix("impl ").or(generic.map(|it| it.1)).map(word) {
                is_elsewhere = declared.iter().all(|(_, declared)| declared != name);
            }
            let method = line.strip_prefix("    pub(crate) fn ").filter(|_| is_elsewhere);
            names.extend(method.map(word));
        }
        names
    }
}

/// The path at the beginning, such as `write::flush`.
fn module_path(text: &str) -> &str {
    let mut paths = text.split(|one: char| !one.is_alphanumeric() && !"_:".contains(one));
    paths.next().unwrap_or_default().trim_end_matches(':')
}

fn is_within(path: &str, module: &str) -> bool {
    path.strip_prefix(module).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// The word at the beginning.
fn word(text: &str) -> &str {
    text.split(|one: char| !one.is_alphanumeric() && one != '_').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str =
        "//! | from bottom to top | owns |\n//! |---|---|\n//! | `low` | a |\n//! | `high` | b |\n";

    fn findings(low: &str, high: &str) -> Vec<String> {
        check(&[
            File::new("crates/a/src/lib.rs", TABLE),
            File::new("crates/a/src/low.rs", low),
            File::new("crates/a/src/high/part.rs", high),
        ])
    }

    #[test]
    fn a_module_uses_only_those_before_it() {
        let high = "use crate::low::Low;\nuse super::other;\nimpl Low {\n    pub(crate) fn go(&self) {}\n}\n";
        assert!(findings("pub(crate) struct Low {}\n// crate::high", high).is_empty());
        let tests = "#[cfg(test)]\nmod tests {\n    use crate::high::High;\n}\n";
        assert!(findings(tests, high).is_empty());
        for low in ["use crate::high::High;", "use super::high;", "use crate::{high};", "x.go()"] {
            assert_eq!(findings(low, high).len(), 1, "{low}");
        }
        assert_eq!(
            findings("", "use super::super::High;").len(),
            1,
            "a re-export hides the module"
        );
    }

    #[test]
    fn every_module_has_a_place() {
        let lib = File::new("crates/a/src/lib.rs", TABLE);
        assert_eq!(check(&[lib, File::new("crates/a/src/new.rs", "")]).len(), 1);
        let other = File::new("crates/b/src/lib.rs", "//! Another table.\n//! | `x` | y |\n");
        assert!(check(&[other, File::new("crates/b/src/new.rs", "use crate::x;")]).is_empty());
    }
}
