//! The name by which printed text refers to a type. A descriptor has only full names, so text and descriptor get the
//! same identity only if the printer chooses. It chooses what people write.

use std::collections::HashSet;

use prost_reflect::FileDescriptor;

/// A full name relative to `scope`, if it is in that scope.
pub(super) fn within<'a>(scope: &str, full_name: &'a str) -> Option<&'a str> {
    if scope.is_empty() {
        Some(full_name)
    } else {
        full_name.strip_prefix(scope)?.strip_prefix('.')
    }
}

/// The names that a file can see.
pub(super) struct Names {
    file: FileDescriptor,
    /// The packages of all files, and those around them.
    packages: HashSet<String>,
}

impl Names {
    pub(super) fn of(file: &FileDescriptor) -> Names {
        let mut packages = HashSet::new();
        for other in file.parent_pool().file_descriptor_protos() {
            for package in outwards(other.package()) {
                if !packages.insert(package.to_owned()) {
                    break;
                }
            }
        }
        Names { file: file.clone(), packages }
    }

    fn is_declared(&self, full_name: &str) -> bool {
        let pool = self.file.parent_pool();
        self.packages.contains(full_name)
            || pool.get_message_by_name(full_name).is_some()
            || pool.get_enum_by_name(full_name).is_some()
            || pool.get_extension_by_name(full_name).is_some()
            || pool.get_service_by_name(full_name).is_some()
    }

    /// How to write `full_name` in `scope`: relative within the package, else in full, and with a leading dot if
    /// something hides it or it begins with a keyword.
    pub(super) fn refer(&self, scope: &str, full_name: &str) -> String {
        let (base, name) = outwards(scope)
            .filter(|base| base.len() >= self.file.package_name().len())
            .find_map(|base| Some((base, within(base, full_name)?)))
            .unwrap_or(("", full_name));
        let first = name.split('.').next().unwrap_or(name);
        let is_hidden = outwards(scope)
            .take_while(|inner| inner.len() > base.len())
            .any(|inner| self.is_declared(&format!("{inner}.{first}")));
        if is_hidden || KEYWORDS.contains(&first) {
            format!(".{full_name}")
        } else {
            name.to_owned()
        }
    }
}

/// A scope and those around it, without the outermost, which has no name.
fn outwards(scope: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(scope), |inner| Some(inner.rsplit_once('.')?.0))
}

#[rustfmt::skip]
const KEYWORDS: &[&str] = &[
    "bool", "bytes", "double", "enum", "extend", "extensions", "fixed32", "fixed64", "float", "group", "int32", "int64",
    "map", "message", "oneof", "option", "optional", "repeated", "required", "reserved", "sfixed32", "sfixed64",
    "sint32", "sint64", "stream", "string", "uint32", "uint64",
];
