//! `thetis config check`: whether a node would accept its settings and the files that they name. Owns the output; the
//! checks are the node's.

use std::io;
use std::path::Path;

use clap::Args;
use serde::Serialize;
use thetis_node::config::Config;

use crate::apply::StateFile;
use crate::exit::{Exit, Failure};
use crate::flags::SettingFlags;
use crate::output;

/// Arguments of `thetis config check`.
#[derive(Args, Debug)]
#[command(after_help = "\
Reads the settings as `thetis serve` does, then the certificates, keys, secrets and logins that they name. It listens nowhere, \
connects to nothing and writes nothing, so it can run beside a node. For the same reason it does not find a port that is taken, or \
a store that cannot be used. Run it as the user that runs the node.
The exit code is 2 if there is a problem. Warnings go to stderr and do not change it.")]
pub(crate) struct CheckArgs {
    /// Print one line of JSON with all problems.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    settings: SettingFlags,
}

/// The line of `--json`. Fields are only added.
#[derive(Serialize)]
struct Checked<'a> {
    valid: bool,
    problems: &'a [String],
}

/// Reports all problems at once.
pub(crate) fn run(file: Option<&Path>, args: &CheckArgs) -> Result<Exit, Failure> {
    let warnings = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN);
    warnings.without_time().with_target(false).with_ansi(false).with_writer(io::stderr).init();
    let config = Config::load(file, &args.settings.given);
    let with_remedy = |error: thetis_node::Error| match error.remedy() {
        Some(remedy) => format!("{error}; {remedy}"),
        None => error.to_string(),
    };
    let problems: Vec<String> = match &config {
        Ok(config) => {
            let of_state = match StateFile::of_node(&config.settings) {
                Ok(file) => file.and_then(|it| it.unenforced_acl(&config.settings)),
                Err(failure) => Some(failure.into_message()),
            };
            thetis_node::check(config).into_iter().map(with_remedy).chain(of_state).collect()
        }
        Err(error) => error.problems.iter().map(ToString::to_string).collect(),
    };
    let valid = problems.is_empty();
    if args.json {
        output::json([Checked { valid, problems: &problems }])?;
    } else if valid {
        output::line(&match config?.file {
            Some(file) => format!("the settings are valid, with those of {}", file.display()),
            None => "the settings are valid; there is no configuration file".to_owned(),
        })?;
    } else {
        problems.iter().for_each(|problem| output::note(&format!("thetis: {problem}")));
    }
    Ok(if valid { Exit::Done } else { Exit::Usage })
}
