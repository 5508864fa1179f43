//! `thetis user`: add, list and remove users with passwords. Owns arguments and printing; the talking is the client's.

use std::path::PathBuf;

use clap::Subcommand;
use serde::Serialize;
use thetis_input::secret;

use crate::exit::Failure;
use crate::output::{self, Table, warn};
use crate::request::{KafkaRequest, json_help};

/// Subcommands of `thetis user`.
#[derive(Subcommand, Debug)]
pub(crate) enum UserCommand {
    /// Add a user, or give one another password.
    #[command(after_help = "\
Example:
  openssl rand -hex 16 > alice.txt
  thetis user add alice --password-file alice.txt")]
    Add {
        /// Name of the user.
        name: String,
        /// File with the password on a line.
        #[arg(long, value_name = "FILE")]
        password_file: PathBuf,
        #[command(flatten)]
        request: KafkaRequest,
    },
    /// List the users.
    #[command(mut_args(json_help("Print one line of JSON for each user")))]
    List(KafkaRequest),
    /// Remove a user. Connections that it has stay open.
    Remove {
        /// Name of the user.
        name: String,
        /// Show what would be deleted, and change nothing.
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        request: KafkaRequest,
    },
}

/// A line of `list --json`. Fields are only added.
#[derive(Serialize)]
struct Listed<'a> {
    user: &'a str,
    mechanisms: &'a [&'static str],
}

/// What `add` and `remove` print under `--json`. Fields are only added.
#[derive(Serialize)]
struct Changed<'a> {
    user: &'a str,
    change: &'a str,
    dry_run: bool,
}

/// Runs one of them.
pub(crate) fn run(command: &UserCommand) -> Result<(), Failure> {
    match command {
        UserCommand::Add { name, password_file, request } => {
            let password = secret::password(password_file, warn)?;
            if password.starts_with(&format!("{name}:")) {
                warn(format!(
                    "the password begins with \"{name}:\"; unlike a login file, a password file has no name"
                ));
            }
            request.connect()?.add_user(name, &password)?;
            if request.json {
                output::json([Changed { user: name, change: "added", dry_run: false }])?;
            }
        }
        UserCommand::List(request) => {
            let users = request.connect()?.users()?;
            let listed =
                Vec::from_iter(users.iter().map(|(user, mechanisms)| Listed { user, mechanisms }));
            let rows = listed.iter().map(|it| cells![it.user, it.mechanisms.join(" ")]);
            output::list(request.json, &listed, &Table::of(&["USER", "MECHANISMS"], rows))?;
        }
        UserCommand::Remove { name, dry_run, request } => {
            request.connect()?.remove_user(name, *dry_run)?;
            if request.json {
                return Ok(output::json([Changed {
                    user: name,
                    change: "removed",
                    dry_run: *dry_run,
                }])?);
            }
            output::deleted(
                *dry_run,
                &format!("user {name}; its ACLs and its open connections stay"),
            )?;
            output::end_dry_run(*dry_run);
        }
    }
    Ok(())
}
