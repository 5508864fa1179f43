//! `thetis user`: add, list and remove users with passwords. Owns arguments and printing; the talking is the client's.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde::Serialize;
use thetis_input::secret;

use crate::exit::Failure;
use crate::output::{self, Table, warn};
use crate::server::ServerArgs;

/// Subcommands of `thetis user`.
#[derive(Subcommand, Debug)]
pub(crate) enum UserCommand {
    /// Add a user, or give one another password.
    Add(AddArgs),
    /// List the users.
    List(ListArgs),
    /// Remove a user. Connections that it has stay open.
    Remove(RemoveArgs),
}

/// Arguments of `thetis user add`.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  openssl rand -hex 16 > alice.txt
  thetis user add alice --password-file alice.txt")]
pub(crate) struct AddArgs {
    /// Name of the user.
    name: String,
    /// File with the password on a line.
    #[arg(long, value_name = "FILE")]
    password_file: PathBuf,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Arguments of `thetis user list`.
#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    /// Print one line of JSON for each user.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Arguments of `thetis user remove`.
#[derive(Args, Debug)]
pub(crate) struct RemoveArgs {
    /// Name of the user.
    name: String,
    /// Show what would be deleted, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServerArgs,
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
        UserCommand::Add(args) => {
            let password = secret::password(&args.password_file, warn)?;
            if password.starts_with(&format!("{}:", args.name)) {
                warn(format!(
                    "the password begins with \"{}:\"; unlike a login file, a password file has no name",
                    args.name
                ));
            }
            args.server.connect()?.add_user(&args.name, &password)?;
            if args.json {
                output::json([Changed { user: &args.name, change: "added", dry_run: false }])?;
            }
        }
        UserCommand::List(args) => {
            let users = args.server.connect()?.users()?;
            let listed =
                Vec::from_iter(users.iter().map(|(user, mechanisms)| Listed { user, mechanisms }));
            let rows = listed.iter().map(|it| cells![it.user, it.mechanisms.join(" ")]);
            output::list(args.json, &listed, &Table::of(&["USER", "MECHANISMS"], rows))?;
        }
        UserCommand::Remove(args) => {
            args.server.connect()?.remove_user(&args.name, args.dry_run)?;
            if args.json {
                return Ok(output::json([Changed {
                    user: &args.name,
                    change: "removed",
                    dry_run: args.dry_run,
                }])?);
            }
            output::deleted(
                args.dry_run,
                &format!("user {}; its ACLs and its open connections stay", args.name),
            )?;
            output::end_dry_run(args.dry_run);
        }
    }
    Ok(())
}
