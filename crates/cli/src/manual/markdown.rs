//! The command tree as one page of Markdown: docs/reference/commands.md. Owns its layout; the texts are those of `--help`.

use std::collections::BTreeMap;

use clap::{Arg, Command};
use thetis_types::ColdSort;

const HEAD: &str = "\
# Commands

<!-- Generated from the help texts by `THETIS_RECORD=1 cargo xtask test reference::`. -->

`thetis COMMAND --help` prints the same. [Values](values.md) says how sizes, durations and times are written.
An argument such as `<NAME>` is required, and `[NAME]` is optional.
";

/// The heading of the flags that are settings of the node. They have a page of their own.
const SETTINGS: &str = "Settings";

/// Each listener, and a command that has only `--json` and the options to connect to it.
const LISTENERS: [(&str, &str); 2] =
    [("Kafka", "thetis group list"), ("Admin", "thetis link list")];

/// An entry in a command's list of arguments.
#[derive(Clone, PartialEq)]
struct Entry {
    name: String,
    line: String,
}

/// The options to connect to a listener, and the entry that stands for them.
struct Connection {
    options: Vec<Entry>,
    link: Entry,
}

/// The whole page.
pub(super) fn page(tree: Command) -> String {
    let mut tree = tree.disable_help_subcommand(true);
    tree.build();
    let index = visible(&tree).map(|it| format!("[`{0}`](#thetis-{0})", it.get_name()));
    let mut page = format!("{HEAD}\nThe commands are {}.\n", Vec::from_iter(index).join(", "));
    let global = shared_entries(&descendants(&tree), &[]);
    page += &format!("{}\nAll commands take:\n\n{}", notes(&tree), lines(&global));
    let connections = LISTENERS.map(|(listener, sample)| {
        let sample = descendants(&tree).into_iter().find(|it| it.get_bin_name() == Some(sample));
        let mut options = entries(sample.expect("the command exists"), &[]);
        options.retain(|it| it.name != "`--json`" && !global.contains(it));
        page += &format!("\n## {listener} options\n\n{}", lines(&options));
        let name = format!("[{listener} options](#{}-options)", listener.to_lowercase());
        Connection { options, link: Entry { line: format!("- {name}.\n"), name } }
    });
    page.extend(visible(&tree).map(|command| chapter(command, &global, &connections)));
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

/// A command's arguments, with a link in place of each connection's options.
fn entries(command: &Command, connections: &[Connection]) -> Vec<Entry> {
    let mut arguments = Vec::from_iter(command.get_arguments());
    arguments.retain(|it| !it.is_hide_set() && !is_setting(it) && it.get_id() != "help");
    arguments.cold_sort_by_key(|argument| !argument.is_positional());
    let mut entries = Vec::from_iter(arguments.into_iter().map(entry));
    for Connection { options, link } in connections {
        if options.iter().all(|it| entries.contains(it)) {
            entries.retain(|it| !options.contains(it));
            entries.push(link.clone());
        }
    }
    entries
}

/// The entries that all of these commands have.
fn shared_entries(commands: &[&Command], connections: &[Connection]) -> Vec<Entry> {
    let each = commands.iter().map(|it| entries(it, connections));
    each.reduce(|all, next| all.into_iter().filter(|it| next.contains(it)).collect())
        .unwrap_or_default()
}

/// A command and its subcommands. An argument is described again only if its meaning changes.
fn chapter(parent: &Command, global: &[Entry], connections: &[Connection]) -> String {
    let mut described = BTreeMap::new();
    let mut section = |command: &Command, left_out: &[Entry]| {
        let mut own = entries(command, connections);
        own.retain(|it| !global.contains(it) && !left_out.contains(it));
        let (repeated, new): (Vec<_>, Vec<_>) = own.into_iter().partition(|it| {
            described.insert(it.name.clone(), it.line.clone()).as_ref() == Some(&it.line)
        });
        let mut list = lines(&new);
        if !repeated.is_empty() {
            let names = Vec::from_iter(repeated.into_iter().map(|it| it.name));
            list += &format!("- As above: {}.\n", names.join(", "));
        }
        if command.get_arguments().any(is_setting) {
            list += "- Each [setting](settings.md) is a flag, too.\n";
        }
        let gap = if list.is_empty() { "" } else { "\n" };
        format!("{}{gap}{list}{}", opening(command), notes(command))
    };
    let subcommands = descendants(parent);
    let mut shared = shared_entries(&subcommands, connections);
    shared.retain(|it| !global.contains(it));
    let mut chapter =
        section(parent, if parent.is_subcommand_required_set() { &shared } else { &[] });
    if !shared.is_empty() {
        chapter += &format!("\nAll subcommands take:\n\n{}", lines(&shared));
    }
    chapter.extend(subcommands.iter().map(|it| section(it, &shared)));
    chapter
}

/// A command's heading and purpose. Its command line is shown only if an option is required, which the list does not say.
fn opening(command: &Command) -> String {
    let name = command.get_bin_name().unwrap_or_default();
    let level = "#".repeat(name.split(' ').count());
    let about = text(command.get_long_about().or(command.get_about()));
    let aliases = listed("Also called", command.get_visible_aliases());
    let mut opening = format!("\n{level} {name}\n\n{}.{aliases}\n", about.trim_end_matches('.'));
    let usage = command.clone().render_usage().to_string();
    if usage.contains("--") {
        opening += &format!("\n```text\n{}\n```\n", usage.trim_start_matches("Usage: "));
    }
    opening
}

fn lines(entries: &[Entry]) -> String {
    entries.iter().map(|it| it.line.as_str()).collect()
}

fn entry(argument: &Arg) -> Entry {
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
    let name = argument.get_long().map_or_else(|| argument.to_string(), |it| format!("--{it}"));
    let line = format!("- {short}`{argument}`: {}\n", meaning.replace('\n', " "));
    Entry { name: format!("`{name}`"), line }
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
