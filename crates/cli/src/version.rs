//! `thetis version`: what this binary is.

use clap::Args;
use serde::Serialize;

use crate::exit::Failure;
use crate::output;

/// Arguments of `thetis version`.
#[derive(Args, Debug)]
pub(crate) struct VersionArgs {
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct Version {
    version: &'static str,
    os: &'static str,
    arch: &'static str,
    rust: &'static str,
    /// The profile that cargo built it with.
    build: &'static str,
}

/// Prints the version.
pub(crate) fn run(args: &VersionArgs) -> Result<(), Failure> {
    let version = Version {
        version: env!("CARGO_PKG_VERSION"),
        os: std::env::consts::OS,
        arch: std::env::consts::ARCH,
        rust: env!("CARGO_PKG_RUST_VERSION"),
        build: env!("BUILD_PROFILE"),
    };
    let Version { version: number, os, arch, build, .. } = version;
    let purpose = match build {
        "dev" => ": for trying and testing, not for production",
        "release" => ": optimised, for production",
        "full" => ": fully optimised, for production and benchmarks",
        _ => "",
    };
    let text = format!("thetis {number} ({os}, {arch}), {build} build{purpose}");
    output::result_line(args.json, &version, &text)?;
    Ok(())
}
