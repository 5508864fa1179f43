//! `thetis completions` and `thetis manual`: completion scripts and manual pages, made from the command tree.

mod markdown;

use std::path::PathBuf;

use clap::{Args, Command};
use clap_complete::Shell;

use crate::exit::Failure;
use crate::output;

/// Arguments of `thetis completions`.
#[derive(Args, Debug)]
#[command(after_help = "For bash, now:    source <(thetis completions bash)\n\
    For bash, always: thetis completions bash > ~/.local/share/bash-completion/completions/thetis")]
pub(crate) struct CompletionsArgs {
    /// The shell.
    shell: Shell,
}

/// Arguments of `thetis manual`.
#[derive(Args, Debug)]
pub(crate) struct ManualArgs {
    /// An existing directory.
    directory: PathBuf,
    /// Write all commands into one page of Markdown, `commands.md`.
    #[arg(long)]
    markdown: bool,
}

/// Prints a shell's completions.
pub(crate) fn completions(mut tree: Command, args: &CompletionsArgs) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut tree, "thetis", &mut script);
    output::text(&String::from_utf8_lossy(&script))?;
    Ok(())
}

/// Writes `thetis.1` and a page for each command, or the page in Markdown.
pub(crate) fn pages(tree: Command, args: &ManualArgs) -> Result<(), Failure> {
    let written = if args.markdown {
        std::fs::write(args.directory.join("commands.md"), markdown::page(tree))
    } else {
        clap_mangen::generate_to(tree, &args.directory)
    };
    written.map_err(|error| {
        let directory = args.directory.display();
        Failure::failed(format!("could not write into {directory}: {error}"))
    })
}
