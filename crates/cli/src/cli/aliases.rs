//! Other names for commands, as users of other tools type them. They are added to the whole tree, so a new command gets
//! them, too.

use clap::Command;

/// Names that mean the same. A command that has one of them also gets the others, unless a neighbour has them.
const SYNONYMS: [&[&str]; 20] = [
    &["list", "ls"],
    &["delete", "rm", "remove"],
    &["create", "add"],
    &["describe", "show", "get"],
    &["alter", "update"],
    &["reset", "seek", "reset-offsets"],
    &["trim", "trim-prefix"],
    &["status", "info"],
    &["load", "perf"],
    &["topic", "topics"],
    &["group", "groups", "consumer-groups"],
    &["subscription", "subscriptions", "sub"],
    &["reader", "readers"],
    &["transaction", "transactions", "txn"],
    &["link", "links"],
    &["user", "users"],
    &["acl", "acls"],
    &["schema", "schemas"],
    &["quota", "quotas"],
    &["profile", "profiles"],
];

/// The aliases that the help shows.
const SHOWN: [&str; 2] = ["ls", "rm"];

/// `command`, with aliases for all commands below it.
pub(super) fn added(command: Command) -> Command {
    let names =
        command.get_subcommands().flat_map(|it| it.get_all_aliases().chain([it.get_name()]));
    let mut taken = Vec::from_iter(names.map(str::to_owned));
    command.mut_subcommands(|mut below| {
        let synonyms = SYNONYMS.into_iter().find(|names| names.contains(&below.get_name()));
        for &alias in synonyms.unwrap_or_default() {
            if taken.iter().all(|name| name != alias) {
                taken.push(alias.to_owned());
                below = if SHOWN.contains(&alias) {
                    below.visible_alias(alias)
                } else {
                    below.alias(alias)
                };
            }
        }
        added(below)
    })
}
