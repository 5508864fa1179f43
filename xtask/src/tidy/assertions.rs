//! Most crates are built without debug assertions, also for tests. Finds the checks that would never run there.

use serde_json::Value;

use super::File;

/// Its unsafe code only calls the C library, which no debug assertion checks.
const CALLS_ONLY_C: &str = "thetis-cli";

pub(super) fn check(files: &[File], metadata: &Value, manifest: &str) -> Vec<String> {
    let root = format!("{}/", metadata["workspace_root"].as_str().unwrap_or_default());
    let packages = metadata["packages"].as_array().into_iter().flatten().filter_map(|it| {
        let path = it["manifest_path"].as_str()?.strip_prefix(&root)?;
        Some((it["name"].as_str()?, path.strip_suffix("Cargo.toml")?))
    });
    let mut findings = Vec::new();
    for (name, directory) in packages {
        let line = format!("{name} = {{ debug-assertions = true");
        let needs_them = |file: &&File| {
            let is_unsafe =
                name != CALLS_ONLY_C && !file.is_test() && file.text.contains("unsafe_code");
            is_unsafe || file.text.contains("debug_assert")
        };
        let own = files
            .iter()
            .filter(|it| it.is_rust() && it.path.starts_with(directory) && it.path != file!());
        for file in own.filter(needs_them).filter(|_| !manifest.contains(&line)) {
            findings.push(format!(
                "{}: its crate has no debug assertions; use IS_DEV_BUILD, or add `{line} }}` to the profile dev",
                file.path
            ));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_debug_assertion_needs_its_line_in_the_profile() {
        let package = serde_json::json!({ "name": "a", "manifest_path": "/r/a/Cargo.toml" });
        let metadata = serde_json::json!({ "workspace_root": "/r", "packages": [package] });
        let files = [File::new("a/lib.rs", "debug_assert!(x)"), File::new("a/b.rs", "assert!(x)")];
        assert_eq!(check(&files, &metadata, "").len(), 1);
        assert!(check(&files, &metadata, "a = { debug-assertions = true }").is_empty());
    }
}
