//! Tells the binary which of cargo's profiles it is built with, for `thetis version`.

use std::path::PathBuf;

// They are here only for their features; see Cargo.toml.
use {libc as _, memchr as _};

fn main() {
    // Cargo's variable `PROFILE` knows only `debug` and `release`. The directory is `TARGET/PROFILE/build/PACKAGE/HASH/out`.
    let out = PathBuf::from(std::env::var_os("OUT_DIR").unwrap_or_default());
    let directory = out.iter().rev().skip_while(|name| *name != "build").nth(1);
    let profile = match directory.and_then(|name| name.to_str()) {
        Some("debug") => "dev",
        name => name.unwrap_or("unknown"),
    };
    println!("cargo::rustc-env=BUILD_PROFILE={profile}");
    println!("cargo::rerun-if-changed=build.rs");
}
