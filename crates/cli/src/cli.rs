//! The command tree. Owns the names of commands and what is global; each command's own arguments stand
//! with the command.

mod aliases;

use std::path::PathBuf;

use clap::{Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use thetis_node::config::{self, Config};

use crate::exit::{self, Exit, Failure};
use crate::flags::SettingFlags;
use crate::request::{AdminRequest, json_help};
use crate::{
    acl, apply, check, cluster, consume, cost, demo, events, explain, gc, group, health, inspect,
    jobs, link, load, manual, output, produce, profile, quota, reader, recover, repl, schema,
    search, serve, settings, table, top, topic, transaction, user, values, verify, version,
};

/// One durable stream store under several protocols.
#[derive(Parser, Debug)]
#[command(name = "thetis", version, after_help = exit::HELP, max_term_width = 100)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct Cli {
    /// Configuration file [env: THETIS_CONFIG] [default: thetis.toml, if there is one].
    #[arg(long, global = true, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Try Thetis: run a node with all protocols, the console and sample traffic.
    Demo(demo::DemoArgs),
    /// Run a node until SIGTERM or SIGINT; `ready` on stdout when it accepts clients.
    Serve(serve::ServeArgs),
    /// Create, list, describe, alter, trim and delete topics.
    #[command(subcommand)]
    Topic(topic::TopicCommand),
    /// List consumer groups, show their lag, reset and delete their offsets.
    #[command(subcommand)]
    Group(group::GroupCommand),
    /// List Pulsar's subscriptions, show their backlog, reset and delete them.
    #[command(subcommand)]
    Subscription(reader::ReaderCommand<reader::Subscriptions>),
    /// Show groups, subscriptions and cursors together, and why one is stuck.
    #[command(subcommand)]
    Reader(reader::ReaderCommand<reader::AnyKind>),
    /// Show the Iceberg tables of topics: lag, faults, location.
    #[command(subcommand)]
    Table(table::TableCommand),
    /// Copy topics from Kafka or from another site at the same offsets, and switch over to them.
    #[command(subcommand)]
    Link(link::LinkCommand),
    /// List the producers of Kafka and Pulsar.
    #[command(subcommand)]
    Producer(transaction::ProducerCommand),
    /// Find the transaction that hangs, and abort it.
    #[command(subcommand)]
    Transaction(transaction::TransactionCommand),
    /// Add, list and remove users with passwords.
    #[command(subcommand)]
    User(user::UserCommand),
    /// Add, list and delete ACLs.
    #[command(subcommand)]
    Acl(acl::AclCommand),
    /// List, register, check and delete the schemas of subjects and of Pulsar topics.
    #[command(subcommand)]
    Schema(schema::SchemaCommand),
    /// Set, list and delete the quotas of users and client ids.
    #[command(subcommand)]
    Quota(quota::QuotaCommand),
    /// Make topics, users, ACLs, quotas and namespaces match a file.
    Apply(apply::ApplyArgs),
    /// Print the topics, users, ACLs, quotas and namespaces as a file for `thetis apply`.
    #[command(mut_args(json_help("Print one line of JSON, as the HTTP API has it")))]
    Export(AdminRequest),
    /// Check the health and the load balance of all nodes.
    #[command(after_help = "\
The exit code is 1 if a node is degraded, failing or unreachable. Warnings and the balance do not change it.")]
    #[command(mut_args(json_help("Print JSON")))]
    Health(AdminRequest),
    /// Show whether the background jobs of all nodes make progress.
    #[command(after_help = "The exit code is 1 if a job is overdue, or a node does not respond.")]
    #[command(mut_args(json_help("Print lines of JSON")))]
    Jobs(AdminRequest),
    /// Show the recent events of all nodes.
    Events(events::EventsArgs),
    /// Write records from stdin or a file to a topic.
    Produce(produce::ProduceArgs),
    /// Print the records of topics, alone or in a consumer group.
    Consume(consume::ConsumeArgs),
    /// Find the records of a topic that contain a text or match a regular expression.
    Search(search::SearchArgs),
    /// Run a load test, and report rates and latencies.
    Load(load::LoadArgs),
    /// Send commands of the text protocol to a node, typed or piped.
    Repl(repl::ReplArgs),
    /// Show the busiest clients, topics, connections and nodes.
    Top(top::TopArgs),
    /// Show where a record is stored: segment, entry, files and objects.
    Explain(explain::ExplainArgs),
    /// Reclaim space now, or show what holds it.
    Gc(gc::GcArgs),
    /// Show the nodes of a cluster and what they serve.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Show what the cluster or a topic costs in the object store.
    Cost(cost::CostArgs),
    /// Show the files and frames of a data directory's journal, or the slices of an object.
    Inspect(inspect::InspectArgs),
    /// Read every byte of a data directory's journal and objects, and report damage and gaps.
    Verify(verify::VerifyArgs),
    /// Rebuild the data directory of a lost machine from its object store alone.
    Recover(recover::RecoverArgs),
    /// Show or check the configuration of a node.
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Save the addresses and the login of a cluster under a name.
    Profile(profile::ProfileArgs),
    /// Show the version and build of this binary.
    Version(version::VersionArgs),
    /// Print a completion script for a shell.
    Completions(manual::CompletionsArgs),
    /// Write a manual page for each command.
    #[command(hide = true)]
    Manual(manual::ManualArgs),
}

#[derive(Subcommand, Debug)]
enum ConfigCommand {
    /// Show each setting with its value, where it came from, its unit and its meaning.
    ///
    /// The output is itself a configuration file: `thetis config explain > thetis.toml`.
    Explain(ConfigArgs),
    /// Check the settings and the files that they name, without starting a node.
    #[command(alias = "validate")]
    Check(check::CheckArgs),
    /// Show the settings of a running node, and where each came from.
    Show(settings::ShowArgs),
}

#[derive(Args, Debug)]
struct ConfigArgs {
    /// Print one line of JSON for each setting.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    settings: SettingFlags,
}

impl Cli {
    /// Reads the command line; ends the process if it is wrong, or asks for help.
    pub(crate) fn read() -> Cli {
        Cli::from_arg_matches(&Cli::parser().get_matches()).unwrap_or_else(|error| error.exit())
    }

    fn parser() -> clap::Command {
        values::with_paths(aliases::added(Cli::command()))
    }

    /// Runs the command. Those that can end with an exit code of their own return it.
    pub(crate) fn run(self) -> Result<Exit, Failure> {
        let file = self.config.as_deref();
        // A node says so in its log.
        if !matches!(self.command, Command::Serve(_)) {
            let is_config = matches!(self.command, Command::Config(_));
            let unknown = config::unknown_variables();
            // Without a likely meaning it is somebody else's, and not worth a line each time.
            for variable in unknown.iter().filter(|it| is_config || it.nearest.is_some()) {
                output::note(&format!("thetis: {variable}"));
            }
        }
        match &self.command {
            Command::Demo(args) => demo::run(file, args),
            Command::Serve(args) => return serve::run(file, args),
            Command::Topic(command) => topic::run(command),
            Command::Group(command) => group::run(command),
            Command::Subscription(command) => reader::run(command),
            Command::Reader(command) => reader::run(command),
            Command::Table(command) => table::run(command),
            Command::Link(command) => return link::run(command),
            Command::Producer(command) => transaction::producers(command),
            Command::Transaction(command) => transaction::run(command),
            Command::User(command) => user::run(command),
            Command::Acl(command) => acl::run(command),
            Command::Schema(command) => return schema::run(command).map_err(schema::with_flags),
            Command::Quota(command) => quota::run(command),
            Command::Apply(args) => apply::run(args),
            Command::Export(args) => apply::export(args),
            Command::Health(args) => return health::run(args),
            Command::Jobs(args) => return jobs::run(args),
            Command::Events(args) => events::run(args),
            Command::Config(ConfigCommand::Show(args)) => settings::show(args),
            Command::Produce(args) => produce::run(args),
            Command::Consume(args) => consume::run(args),
            Command::Search(args) => search::run(args),
            Command::Load(args) => load::run(args),
            Command::Repl(args) => return repl::run(file, args),
            Command::Top(args) => top::run(args),
            Command::Explain(args) => return explain::run(args),
            Command::Gc(args) => gc::run(args),
            Command::Cluster(command) => cluster::run(command),
            Command::Cost(args) => cost::run(args),
            Command::Inspect(args) => return inspect::run(args),
            Command::Verify(args) => return verify::run(args),
            Command::Recover(args) => return recover::run(args),
            Command::Config(ConfigCommand::Explain(args)) => {
                let config = Config::load(file, &args.settings.given)?;
                if args.json {
                    output::json(config::explain::rows(&config))?;
                } else {
                    output::text(&config::explain::toml(&config))?;
                }
                Ok(())
            }
            Command::Config(ConfigCommand::Check(args)) => return check::run(file, args),
            Command::Profile(args) => profile::run(args),
            Command::Version(args) => version::run(args),
            Command::Completions(args) => manual::completions(Cli::command(), args),
            Command::Manual(args) => manual::pages(Cli::command(), args),
        }?;
        Ok(Exit::Done)
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    /// The commands without a flag, sorted. Subcommands inherit a global flag.
    fn commands_without(flag: &str) -> Vec<String> {
        let mut without = Vec::new();
        let mut commands = vec![(String::new(), Cli::command())];
        while let Some((name, command)) = commands.pop() {
            let found =
                Vec::from_iter(command.get_arguments().filter(|it| it.get_long() == Some(flag)));
            assert!(found.len() <= 1, "{name} has --{flag} twice, and cannot be run");
            if found.is_empty() && !command.has_subcommands() {
                without.push(name.trim().to_owned());
            } else if !found.iter().any(|it| it.is_global_set()) {
                let below = command.get_subcommands();
                commands.extend(below.map(|it| (format!("{name} {}", it.get_name()), it.clone())));
            }
        }
        without.sort_unstable();
        without
    }

    /// A new command needs `--dry-run`, or a place in this list.
    #[test]
    fn every_command_that_deletes_or_discards_has_a_dry_run() {
        let only_reads = "reader list, reader describe, subscription list, subscription describe, \
                          producer list, table list, table show, transaction list, transaction describe, \
                          schema list, schema show, schema check, config check, profile list, topic consume, \
                          acl list, quota list, export, health, jobs, top, events, config show, \
                          topic list, topic describe, group list, group describe, user list, consume, search, explain, cost, \
                          inspect, cluster status, config explain, version, completions, \
                          link plan, link list, link status, link verify, topic deleted";
        let loses_nothing = "demo, load, profile set, profile use, topic produce, \
                             acl add, quota set, schema compatibility, schema mode, \
                             serve, topic create, user add, produce, verify, manual, cluster add, cluster move, \
                             cluster drain, cluster resume, link create, link alter, link pause, link resume, link sync, link rescue";
        let mut harmless = Vec::from_iter(only_reads.split(", ").chain(loses_nothing.split(", ")));
        harmless.sort_unstable();
        assert_eq!(commands_without("dry-run"), harmless);
    }

    #[test]
    fn every_command_that_prints_a_result_has_json() {
        assert_eq!(commands_without("json"), ["completions", "manual"]);
    }

    /// Helps are wrapped to the terminal, so a line that ends inside a sentence looks ragged in all but one width.
    #[test]
    fn helps_break_no_line_inside_a_sentence() {
        let mut commands = vec![Cli::command()];
        while let Some(command) = commands.pop() {
            commands.extend(command.get_subcommands().cloned());
            let texts = [command.get_after_help(), command.get_long_about()];
            for text in texts.into_iter().flatten().map(ToString::to_string) {
                let lines: Vec<&str> = text.lines().collect();
                for pair in lines.windows(2).filter(|pair| !pair[1].is_empty()) {
                    let is_whole = pair[0].is_empty() || pair[0].ends_with(['.', ':']);
                    let is_listed = [pair[0], pair[1]].iter().any(|line| line.contains("  "));
                    assert!(is_whole || is_listed, "{}: {pair:?}", command.get_name());
                }
            }
        }
    }
}

#[cfg(test)]
mod manual_commands;
