//! `thetis acl`: add, list and delete ACLs.

use clap::{ArgGroup, Args, Subcommand};
use thetis_access::{
    ANY_NAME, CLUSTER, GROUP_PREFIX, Operation, Pattern, Permission, Resource, Rule, principal_of,
};
use thetis_admin::api::NoParams;
use thetis_admin::api::acls::{self, AclFilter, Acls, DeleteAcls, ListAcls};
use thetis_admin::api::topics::stored_name;

use crate::exit::Failure;
use crate::output::{self, word};
use crate::request::{AdminRequest, json_help};

/// Subcommands of `thetis acl`.
#[derive(Subcommand, Debug)]
pub(crate) enum AclCommand {
    /// Allow or deny operations on resources: one ACL for each combination.
    #[command(after_help = "\
Examples:
  thetis acl add --user alice --topic orders --operation write
  thetis acl add --user bob --topic orders --group billing --operation read
  thetis acl add --principal Group:sales --topic orders --operation read
  thetis acl add --user '*' --topic secret- --prefixed --operation all --deny")]
    #[command(group(ArgGroup::new("resources").required(true).multiple(true)
        .args(["topic", "group", "transactional_id", "cluster"])))]
    #[command(mut_arg("user", |it| it.required(true)), mut_arg("operation", |it| it.required(true)))]
    Add(AclArgs),
    /// List the ACLs that match all given flags.
    List(AclArgs),
    /// Delete the ACLs that match all given flags.
    Delete {
        #[command(flatten)]
        acls: AclArgs,
        /// Show what would be deleted, and change nothing.
        #[arg(long)]
        dry_run: bool,
    },
}

/// Names ACLs.
#[derive(Args, Debug)]
#[command(mut_args(json_help("Print one line of JSON for each ACL")))]
pub(crate) struct AclArgs {
    /// The user, as alice or User:alice; '*' is everybody. Group:NAME is a group in tokens.
    #[arg(long, visible_alias = "principal", value_name = "NAME")]
    user: Option<String>,
    /// A topic; '*' is all of them. May be repeated.
    #[arg(long, value_name = "NAME")]
    #[arg(value_parser = |it: &str| crate::values::topic(it).map(|_| it.to_owned()))]
    topic: Vec<String>,
    /// A Kafka group; '*' is all of them. May be repeated.
    #[arg(long, value_name = "NAME")]
    group: Vec<String>,
    /// A transactional id; '*' is all of them. May be repeated.
    #[arg(long, value_name = "ID")]
    transactional_id: Vec<String>,
    /// The cluster as a whole.
    #[arg(long)]
    cluster: bool,
    /// The names are prefixes.
    #[arg(long)]
    prefixed: bool,
    /// The names are whole names. This is the default for new ACLs.
    #[arg(long, conflicts_with = "prefixed")]
    literal: bool,
    /// Operations with commas between them, such as read, write, create, delete, alter, describe, describe-configs, alter-configs or all.
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = operation)]
    operation: Vec<Operation>,
    /// The IP address of the client [default: any].
    #[arg(long, value_name = "ADDRESS")]
    host: Option<String>,
    /// ACLs that allow. This is the default for new ones.
    #[arg(long, conflicts_with = "deny")]
    allow: bool,
    /// ACLs that deny. They win over those that allow.
    #[arg(long)]
    deny: bool,
    #[command(flatten)]
    request: AdminRequest,
}

/// Takes the spellings of Kafka's tools and of rpk, too.
fn operation(text: &str) -> Result<Operation, String> {
    let letters = text.trim().replace(['-', '_'], "");
    let found =
        Operation::ALL.into_iter().find(|it| format!("{it:?}").eq_ignore_ascii_case(&letters));
    found.ok_or_else(|| format!("use one of {}", Operation::ALL.map(word).join(", ")))
}

impl AclArgs {
    fn principal(&self) -> Option<String> {
        let user = self.user.as_deref()?;
        Some(match user.split_once(':') {
            Some(("User", _)) => user.to_owned(),
            Some((kind, name)) if kind.eq_ignore_ascii_case("group") => {
                format!("{GROUP_PREFIX}{}", name.trim())
            }
            _ => principal_of(user),
        })
    }

    fn resources(&self) -> Vec<(Resource, &str)> {
        let named = [
            (Resource::Topic, &self.topic),
            (Resource::Group, &self.group),
            (Resource::TransactionalId, &self.transactional_id),
        ];
        let named = named.into_iter().flat_map(|(kind, names)| {
            names
                .iter()
                .map(move |it| (kind, if kind == Resource::Topic { stored_name(it) } else { it }))
        });
        named.chain(self.cluster.then_some((Resource::Cluster, CLUSTER))).collect()
    }

    fn new_acls(&self) -> Vec<Rule> {
        let acl = |(resource, name): (Resource, &str), operation: &Operation| Rule {
            resource,
            pattern: if self.prefixed { Pattern::Prefixed } else { Pattern::Literal },
            name: name.to_owned(),
            principal: self.principal().unwrap_or_default(),
            host: self.host.clone().unwrap_or_else(|| ANY_NAME.to_owned()),
            operation: *operation,
            permission: if self.deny { Permission::Deny } else { Permission::Allow },
        };
        self.resources()
            .into_iter()
            .flat_map(|on| self.operation.iter().map(move |it| acl(on, it)))
            .collect()
    }

    /// A filter for each combination of a resource and an operation.
    fn filters(&self) -> Vec<AclFilter> {
        let prefixed = self.prefixed.then_some(Pattern::Prefixed);
        let allow = self.allow.then_some(Permission::Allow);
        let mut filters = Vec::new();
        for resource in each_or_any(self.resources()) {
            for operation in each_or_any(self.operation.clone()) {
                filters.push(AclFilter {
                    resource: resource.map(|(kind, _)| kind),
                    name: resource.map(|(_, name)| name.to_owned()),
                    operation,
                    principal: self.principal(),
                    host: self.host.clone(),
                    pattern: prefixed.or(self.literal.then_some(Pattern::Literal)),
                    permission: allow.or(self.deny.then_some(Permission::Deny)),
                });
            }
        }
        filters
    }
}

fn each_or_any<T>(named: Vec<T>) -> Vec<Option<T>> {
    if named.is_empty() { vec![None] } else { named.into_iter().map(Some).collect() }
}

/// Runs one of them.
pub(crate) fn run(command: &AclCommand) -> Result<(), Failure> {
    match command {
        AclCommand::Add(args) => {
            if args.prefixed && !args.deny {
                let mut topics = args.topic.iter();
                topics
                    .try_for_each(|it| acls::check_allowed_prefix(it))
                    .map_err(Failure::failed)?;
            }
            let new = Acls { acls: args.new_acls() };
            let added = args.request.node()?.call_with(acls::ADD_ACLS, &NoParams {}, &new)?;
            print(added.acls, args.request.json)?;
        }
        AclCommand::List(args) => {
            let node = args.request.node()?;
            let mut acls = Vec::new();
            for filter in args.filters() {
                acls.extend(
                    node.list(acls::LIST_ACLS, &ListAcls { filter, ..Default::default() })?,
                );
            }
            print(acls, args.request.json)?;
        }
        AclCommand::Delete { acls, dry_run } => delete(acls, *dry_run)?,
    }
    Ok(())
}

fn delete(args: &AclArgs, dry_run: bool) -> Result<(), Failure> {
    let node = args.request.node()?;
    let mut count = 0;
    for filter in args.filters() {
        let Acls { acls } = node.call(acls::DELETE_ACLS, &DeleteAcls { filter, dry_run })?;
        count += acls.len();
        match args.request.json {
            true => output::json(acls)?,
            false => {
                acls.iter().try_for_each(|acl| output::deleted(dry_run, &format!("ACL: {acl}")))?
            }
        }
    }
    if count == 0 {
        return Err(Failure::failed("no ACL fits these flags").hint("`thetis acl list` shows all"));
    }
    output::end_dry_run(dry_run);
    Ok(())
}

fn print(acls: Vec<Rule>, json: bool) -> std::io::Result<()> {
    let table = table! { for it in &acls;
        "PRINCIPAL" => it.principal,
        "HOST" => it.host,
        "PERMISSION" => word(it.permission),
        "OPERATION" => word(it.operation),
        "RESOURCE" => word(it.resource),
        "PATTERN" => word(it.pattern),
        "NAME" => it.name,
    };
    output::list(json, &acls, &table)
}
