//! `thetis profile`: addresses, certificate and login of a cluster, saved under a name. Owns the commands; which profile
//! applies to another command is decided in `connect.rs`. The storage profiles of topics are something else.

use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use serde::Serialize;

use crate::exit::Failure;
use crate::output;
use crate::profile_file::{Profile, Saved};
use crate::{admin, login, server, tls};

/// Arguments of `thetis profile`.
#[derive(Args, Debug)]
#[command(after_help = "\
A command uses the profile that --profile names, and its other flags replace single values. Without --profile it uses that of \
THETIS_PROFILE, or else the current one, but none if it is given an address or a configuration file by a flag or a variable.
Profiles are kept in $XDG_CONFIG_HOME/thetis/profiles.toml, by default under ~/.config, which only you can read. They hold the \
path of the login file, never the password.

Examples:
  thetis profile set prod --server a:9092,b:9092 --admin a:9600,b:9600 --login alice.login
  thetis topic list --profile prod
  thetis profile use prod")]
pub(crate) struct ProfileArgs {
    /// Print one line of JSON for each profile concerned.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: ProfileCommand,
}

#[derive(Subcommand, Debug)]
enum ProfileCommand {
    /// Save a profile, or change some values of one.
    #[command(aliases = ["create", "add"])]
    Set(SetArgs),
    /// List the profiles with their values; a star marks the current one.
    List,
    /// Make a profile the current one.
    Use {
        /// Name of the profile.
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Have no current profile, so that commands talk to the node on this machine.
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// Delete a profile. The files that it names stay.
    Delete {
        /// Name of the profile.
        name: String,
        /// Only show what would be deleted.
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("values").required(true).multiple(true))]
struct SetArgs {
    /// Name of the profile: letters, digits, dot, underscore and dash.
    #[arg(value_parser = name)]
    name: String,
    /// Kafka addresses, separated by commas.
    #[arg(long, short, short_alias = 'b', aliases = server::ALIASES, group = "values")]
    #[arg(value_name = "HOST:PORT", value_parser = |it: &str| server::addresses(it).map(|_| it.to_owned()))]
    server: Option<String>,
    /// Admin addresses, separated by commas, with https:// before them for TLS.
    #[arg(long, value_name = "HOST:PORT", group = "values")]
    #[arg(value_parser = |it: &str| admin::Addresses::parse(it).map(|_| it.to_owned()))]
    admin: Option<String>,
    /// Use TLS, and trust the certificates in this PEM file.
    #[arg(long, value_name = "FILE", group = "values")]
    tls_ca: Option<PathBuf>,
    /// File with the line NAME:PASSWORD.
    #[arg(long, value_name = "FILE", group = "values")]
    login: Option<PathBuf>,
    /// Take this value out of the profile; repeatable.
    #[arg(long, value_name = "FLAG", group = "values")]
    unset: Vec<Field>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Field {
    Server,
    Admin,
    TlsCa,
    Login,
}

/// A line of `--json`. Fields are only added.
#[derive(Serialize)]
struct Line<'a> {
    profile: &'a str,
    current: bool,
    #[serde(flatten)]
    values: &'a Profile,
}

/// Runs one of the subcommands.
pub(crate) fn run(args: &ProfileArgs) -> Result<(), Failure> {
    let mut saved = Saved::read()?;
    let report = |name: Option<&String>, change: &str, dry_run: bool, words: String| {
        let changed = serde_json::json!({"profile": name, "change": change, "dry_run": dry_run});
        output::result_line(args.json, &changed, &words)
    };
    match &args.command {
        ProfileCommand::List => list(&saved, args.json)?,
        ProfileCommand::Set(values @ SetArgs { name, .. }) => {
            set(saved.profiles.entry(name.clone()).or_default(), values)?;
            saved.write()?;
            report(Some(name), "saved", false, format!("saved profile {name}"))?;
            if saved.current.as_ref() != Some(name) {
                output::note(&format!(
                    "add --profile {name} to a command, or run `thetis profile use {name}`"
                ));
            }
        }
        ProfileCommand::Use { name, .. } => {
            name.as_ref().map(|name| saved.get(name)).transpose()?;
            saved.current.clone_from(name);
            saved.write()?;
            let used = name.as_ref().map_or("no profile".to_owned(), |it| format!("profile {it}"));
            report(name.as_ref(), "current", false, format!("commands now use {used}"))?;
        }
        ProfileCommand::Delete { name, dry_run } => {
            saved.get(name)?;
            if !dry_run {
                saved.profiles.remove(name);
                saved.current.take_if(|current| current == name);
                saved.write()?;
            }
            let verb = if *dry_run { "would delete" } else { "deleted" };
            report(Some(name), "deleted", *dry_run, format!("{verb} profile {name}"))?;
            output::end_dry_run(*dry_run);
        }
    }
    Ok(())
}

fn set(profile: &mut Profile, args: &SetArgs) -> Result<(), Failure> {
    for field in &args.unset {
        match field {
            Field::Server => profile.server = None,
            Field::Admin => profile.admin = None,
            Field::TlsCa => profile.tls_ca = None,
            Field::Login => profile.login = None,
        }
    }
    // Read now, so that a wrong file is not saved.
    tls::read(args.tls_ca.as_deref())?;
    login::read(args.login.as_deref())?;
    let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    profile.server = args.server.clone().or(profile.server.take());
    profile.admin = args.admin.clone().or(profile.admin.take());
    profile.tls_ca = args.tls_ca.as_deref().map(absolute).or(profile.tls_ca.take());
    profile.login = args.login.as_deref().map(absolute).or(profile.login.take());
    Ok(())
}

fn list(saved: &Saved, json: bool) -> Result<(), Failure> {
    let lines = saved.profiles.iter().map(|(name, values)| Line {
        profile: name,
        current: saved.current.as_ref() == Some(name),
        values,
    });
    let lines = Vec::from_iter(lines);
    let shown = |path: &Option<PathBuf>| path.clone().unwrap_or_default().display().to_string();
    let table = table! { for it in &lines;
        "PROFILE" => format!("{}{}", it.profile, if it.current { " *" } else { "" }),
        "SERVER" => it.values.server.as_deref().unwrap_or_default(),
        "ADMIN" => it.values.admin.as_deref().unwrap_or_default(),
        "TLS CA" => shown(&it.values.tls_ca),
        "LOGIN" => shown(&it.values.login),
    };
    let none = "there are no profiles; save one with `thetis profile set NAME --server HOST:PORT`";
    Ok(output::list(json, &lines, &table.or_note(none))?)
}

fn name(text: &str) -> Result<String, &'static str> {
    let is_plain = |c: char| c.is_alphanumeric() || "._-".contains(c);
    match !text.is_empty() && text.chars().all(is_plain) {
        true => Ok(text.to_owned()),
        false => Err("write letters, digits, dots, underscores and dashes, such as prod-eu"),
    }
}
