//! `thetis apply` and `thetis export`. Owns their output; the node compares and changes.

pub(crate) mod at_start;
mod file;

use std::io::{self, Write as _};
use std::path::PathBuf;

use clap::Args;
use thetis_admin::api::state::{
    self, ApplyState, Pruned, STATE_BYTES_MAX, StateApplied, StateChange, StateExport,
};
use thetis_admin::api::{NoParams, Outcome};

use crate::exit::{Exit, Failure};
use crate::output;
use crate::request::{AdminRequest, json_help};
use crate::values::variant;
pub(crate) use file::StateFile;

/// Arguments of `thetis apply`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  thetis export > state.toml
  thetis apply state.toml --dry-run
  thetis apply state.toml --prune acls,settings")]
#[command(mut_args(json_help("Print one line of JSON for each change")))]
pub(crate) struct ApplyArgs {
    /// A TOML file, as `thetis export` writes it.
    file: PathBuf,
    /// Also delete what the file does not list, of these kinds: topics, users, acls, quotas, tenants, namespaces, settings
    /// (of listed entries), or all.
    #[arg(long, value_name = "KINDS", value_delimiter = ',', value_parser = variant::<Pruned>)]
    prune: Vec<Pruned>,
    /// Show the difference, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    request: AdminRequest,
}

/// Runs `thetis apply`.
pub(crate) fn run(args: &ApplyArgs) -> Result<(), Failure> {
    let file = StateFile::read(&args.file, output::warn)?;
    let body =
        ApplyState { state: file.state.clone(), prune: args.prune.clone(), dry_run: args.dry_run };
    if let Some(why) = too_large(&body) {
        return Err(Failure::usage(format!("{why}; nothing was changed")));
    }
    let StateApplied { changes, kept, problems } =
        args.request.node()?.call_with(state::APPLY_STATE, &NoParams {}, &body)?;
    // A closed pipe must not hide a problem.
    let printed = if args.request.json { output::json(&changes) } else { print(&changes) };
    kept.iter().for_each(|it| output::note(&format!("thetis: kept {it}")));
    problems.iter().for_each(|it| output::note(&format!("thetis: {}", file.locate(it))));
    if !problems.is_empty() {
        if changes.is_empty() && problems.iter().all(|it| it.error.outcome == Outcome::NotDone) {
            return Err(Failure::failed("nothing was changed"));
        }
        return Err(Failure::new(Exit::Uncertain, "the file was applied only in part")
            .hint("the listed changes were made; apply it again for the rest"));
    }
    printed?;
    if !args.request.json {
        let [created, updated, deleted] = ["create", "update", "delete"]
            .map(|action| changes.iter().filter(|it| it.action == action).count());
        output::line(&match args.dry_run {
            _ if changes.is_empty() => "nothing to change".to_owned(),
            true => format!("would create {created}, update {updated}, delete {deleted}"),
            false => format!("created {created}, updated {updated}, deleted {deleted}"),
        })?;
        output::end_dry_run(args.dry_run);
    }
    Ok(())
}

fn print(changes: &[StateChange]) -> io::Result<()> {
    changes.iter().try_for_each(|StateChange { action, kind, name, details }| {
        output::line(&format!("{action} {kind} {name}"))?;
        details.iter().try_for_each(|it| output::line(&format!("  {it}")))
    })
}

fn too_large(body: &impl serde::Serialize) -> Option<String> {
    let bytes = Some(serde_json::to_vec(body).ok()?.len()).filter(|it| *it > STATE_BYTES_MAX)?;
    Some(format!(
        "the state has {bytes} bytes as JSON, and `thetis apply` takes {STATE_BYTES_MAX}; split the file"
    ))
}

/// Runs `thetis export`.
pub(crate) fn export(request: &AdminRequest) -> Result<(), Failure> {
    let StateExport { state, omitted } = request.node()?.call(state::EXPORT_STATE, &NoParams {})?;
    let omitted = omitted.iter().map(|it| format!("the export lacks {it}"));
    omitted.chain(too_large(&state)).for_each(output::warn);
    if request.json {
        output::json([state])?;
    } else {
        let text = toml::to_string(&state).map_err(|error| {
            Failure::failed(format!("the state cannot be written as TOML: {error}"))
        })?;
        // Not `output::text`: TOML has its own escapes.
        io::stdout().write_all(text.as_bytes())?;
    }
    Ok(())
}
