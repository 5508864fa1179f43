//! The command tree as one page of Markdown: docs/reference/commands.md. Owns its layout; the texts are those of `--help`.

use std::collections::BTreeMap;

use clap::{Arg, Command};

const HEAD: &str = "\
# Commands

<!-- Generated from the help texts by `THETIS_RECORD=1 cargo xtask test reference::`. -->

`thetis COMMAND --help` prints the same. [Values](values.md) says how sizes, durations and times are written.
";

const COLUMNS: &str = "| argument | meaning |\n|---|---|\n";

/// The heading of the flags that are settings of the node. They have a page of their own.
const SETTINGS: &str = "Settings";

/// An option that so many commands have, with the same meaning, is described once.
const SHARING_COMMANDS_MIN: usize = 10;

/// The rows of the options that are described once, by their long names.
type SharedRows = BTreeMap<String, String>;

/// The whole page.
pub(super) fn page(tree: Command) -> String {
    let mut tree = tree.disable_help_subcommand(true);
    tree.build();
    let commands = descendants(&tree);
    let shared = shared_rows(&commands);
    let mut page = format!("{HEAD}\n| command | does |\n|---|---|\n");
    for command in visible(&tree) {
        let name = command.get_name();
        let about = cell(&text(command.get_about()));
        page += &format!("| [`{name}`](#thetis-{name}) | {about} |\n");
    }
    page += &notes(&tree);
    page += &format!("\n## Shared options\n\n{COLUMNS}");
    page.extend(shared.values().map(String::as_str));
    page.extend(commands.iter().map(|command| section(command, &shared)));
    page
}

fn visible(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|it| !it.is_hide_set())
}

/// Each command is followed by its subcommands.
fn descendants(command: &Command) -> Vec<&Command> {
    visible(command).flat_map(|it| std::iter::once(it).chain(descendants(it))).collect()
}

fn is_setting(argument: &Arg) -> bool {
    argument.get_help_heading() == Some(SETTINGS)
}

/// The arguments that a command's section names.
fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command
        .get_arguments()
        .filter(|it| !it.is_hide_set() && !is_setting(it) && it.get_id() != "help")
}

/// Of an option with several meanings, the most frequent one is shared.
fn shared_rows(commands: &[&Command]) -> SharedRows {
    let mut counts = BTreeMap::<(String, String), usize>::new();
    for argument in commands.iter().flat_map(|it| arguments(it)) {
        if let Some(long) = argument.get_long() {
            *counts.entry((long.to_owned(), row(argument))).or_default() += 1;
        }
    }
    counts.retain(|_, count| *count >= SHARING_COMMANDS_MIN);
    let mut rarest_first = Vec::from_iter(counts);
    rarest_first.sort_by_key(|(_, count)| *count);
    rarest_first.into_iter().map(|(option, _)| option).collect()
}

fn section(command: &Command, shared: &SharedRows) -> String {
    let name = command.get_bin_name().unwrap_or_default();
    let level = "#".repeat(name.split(' ').count());
    let about = text(command.get_long_about().or(command.get_about()));
    let mut section = format!("\n{level} {name}\n\n{}.", about.trim_end_matches('.'));
    section += &listed("Also called", command.get_visible_aliases());
    section += "\n";
    if !command.is_subcommand_required_set() {
        section += &usage(command, shared);
    }
    section + &notes(command)
}

/// The command line, and what its arguments mean.
fn usage(command: &Command, shared: &SharedRows) -> String {
    let line = command.clone().render_usage().to_string();
    let mut usage = format!("\n```text\n{}\n```\n", line.trim_start_matches("Usage: "));
    let mut own = String::new();
    let mut others = Vec::new();
    let mut arguments = Vec::from_iter(arguments(command));
    arguments.sort_by_key(|argument| !argument.is_positional());
    for argument in arguments {
        let row = row(argument);
        match argument.get_long() {
            Some(long) if shared.get(long) == Some(&row) => others.push(format!("`--{long}`")),
            _ => own += &row,
        }
    }
    if !own.is_empty() {
        usage += &format!("\n{COLUMNS}{own}");
    }
    usage += &format!("\n[Shared options](#shared-options): {}.", others.join(", "));
    if command.get_arguments().any(is_setting) {
        usage += " Each [setting](settings.md) is a flag, too.";
    }
    usage + "\n"
}

fn row(argument: &Arg) -> String {
    let short = argument.get_long().and(argument.get_short());
    let short = short.map(|letter| format!("`-{letter}`, ")).unwrap_or_default();
    let help = text(argument.get_long_help().or(argument.get_help()));
    let mut meaning = format!("{}.", help.trim_end_matches('.'));
    if argument.get_action().takes_values() {
        let choices = argument.get_possible_values();
        let choices = choices.iter().filter(|it| !it.is_hide_set());
        meaning += &listed("One of", choices.map(|it| it.get_name()));
        meaning += &listed("Default:", argument.get_default_values().iter().map(|it| it.display()));
    }
    let aliases = argument.get_visible_aliases().unwrap_or_default();
    meaning += &listed("Also called", aliases.iter().map(|alias| format!("--{alias}")));
    format!("| {short}`{}` | {} |\n", cell(&argument.to_string()), cell(&meaning))
}

/// What `--help` prints below the options, such as examples.
fn notes(command: &Command) -> String {
    let notes = command.get_after_long_help().or(command.get_after_help());
    notes.map(|notes| format!("\n```text\n{notes}\n```\n")).unwrap_or_default()
}

/// A sentence that lists the words, if there are any.
fn listed(opening: &str, words: impl Iterator<Item = impl std::fmt::Display>) -> String {
    let words = Vec::from_iter(words.map(|word| format!("`{word}`")));
    if words.is_empty() { String::new() } else { format!(" {opening} {}.", words.join(", ")) }
}

fn text(styled: Option<&clap::builder::StyledStr>) -> String {
    styled.map(ToString::to_string).unwrap_or_default()
}

fn cell(text: &str) -> String {
    text.replace('\n', " ").replace('|', "\\|")
}
