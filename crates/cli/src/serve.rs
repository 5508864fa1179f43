//! `thetis serve`: configuration, node, banner, `ready`, orderly stop. Owns the order of these and the output. The node
//! itself is `thetis_node`.

mod address_file;
mod banner;
mod logging;
mod reload;
mod signals;
mod trust;
pub(crate) mod walrus;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use rustix::process::{Signal, set_parent_process_death_signal};
use serde::Serialize;
use thetis_admin::api::events::Events;
use thetis_node::Node;
use thetis_node::Process;
use thetis_node::config::settings::Settings;
use thetis_node::config::value::LogFormat;
use thetis_node::config::{Config, unknown_variables};
use thetis_types::map_of;
use tokio::sync::watch;

use crate::apply::{StateFile, at_start};
use crate::exit::{Exit, Failure};
use crate::flags::SettingFlags;
use crate::output;
use banner::Facts;
use reload::{Load, Reload};
use signals::Signals;

/// Arguments of `thetis serve`.
#[derive(Args, Debug)]
#[command(after_help = "\
Prints the one line `ready` on stdout when every listener accepts clients. Everything else goes \
to stderr, or to log.file if that is set. With --log-format json all of stderr is lines of JSON; \
--json makes the ready line JSON, too.
The first SIGTERM or SIGINT stops the node gracefully, a second one at once. SIGHUP reloads certificates, keys, \
the admin file and the log level, and reopens log.file.")]
pub(crate) struct ServeArgs {
    /// Print the ready line as JSON, with the addresses that were bound.
    #[arg(long)]
    json: bool,
    /// Wait until this file contains HOST:PORT, and take that as kafka.advertised. For a container with a random port.
    #[arg(long, value_name = "FILE", conflicts_with = "kafka.advertised")]
    advertised_from: Option<PathBuf>,
    /// Stop when the parent process ends, as the nodes of `thetis demo` do.
    #[arg(long, hide = true)]
    end_with_parent: bool,
    #[command(flatten)]
    settings: SettingFlags,
}

/// The ready line of `thetis serve --json`. Fields are only added.
#[derive(Serialize)]
struct Ready<'a> {
    ready: bool,
    kafka: String,
    advertised: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    listeners: BTreeMap<&'a str, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    pulsar: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    admin: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    registry: Option<&'a str>,
    durability: &'a str,
    io: &'a str,
    data: String,
}

/// Runs a node until it is told to stop.
pub(crate) fn run(file: Option<&Path>, args: &ServeArgs) -> Result<Exit, Failure> {
    if args.end_with_parent {
        set_parent_process_death_signal(Some(Signal::TERM)).expect("SIGTERM is a valid signal");
    }
    let (file, mut flags) = (file.map(Path::to_owned), args.settings.given.clone());
    if let Some(path) = &args.advertised_from {
        let Some(address) = address_file::wait_for(path)? else { return Ok(Exit::Done) };
        flags.push(("kafka.advertised", address.to_string()));
    }
    run_with(Box::new(move || Config::load(file.as_deref(), &flags)), args.json, &[])
}

/// The same with the configuration that `load` gives, and warnings about it for the log.
fn run_with(load: Load, json: bool, warnings: &[String]) -> Result<Exit, Failure> {
    let config = &load()?;
    let events = Events::default();
    let log = logging::start(&config.settings, events.clone())?;
    let process = Process::of(config, events).with_log_output(log.queue.clone());
    let reload = Reload::new(config, load, log.clone(), process);
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    for variable in unknown_variables() {
        tracing::warn!("{variable}");
    }
    let run = || {
        let runtime = thetis_net::runtime::start()
            .map_err(|error| Failure::failed(format!("could not start threads: {error}")))?;
        let served = runtime.block_on(serve(config, json, reload, &log));
        match served {
            // A start may be in the middle of a long step. To leave it there is as safe as a crash.
            Ok(Ended::Starting) => runtime.shutdown_background(),
            // What is left has lost its client, and may hang in a bucket.
            _ => runtime.shutdown_timeout(std::time::Duration::from_secs(1)),
        }
        served.map(|_| Exit::Done)
    };
    let ended = match config.settings.log_format {
        LogFormat::Text => run(),
        LogFormat::Json => run().or_else(|failure| Ok(logging::report(&config.settings, failure))),
    };
    log.flush();
    ended
}

/// In which phase a signal has ended the node.
enum Ended {
    Starting,
    Running,
}

async fn serve(
    config: &Config,
    json: bool,
    reload: Reload,
    log: &logging::Log,
) -> Result<Ended, Failure> {
    let settings = &config.settings;
    // Before anything else: a stop that arrives while the node starts is not lost.
    let unwatched = |error| Failure::failed(format!("could not watch signals: {error}"));
    let mut signals = Signals::install().map_err(unwatched)?;
    let hangups = signals::hangups().map_err(unwatched)?;
    let state = StateFile::of_node(settings)?.map(Arc::new);
    let Some(mut node) = start(settings, &reload.process, state.as_ref(), &mut signals).await?
    else {
        return Ok(Ended::Starting);
    };
    let facts = Facts::of(&node);
    match settings.log_format {
        LogFormat::Text => log.print(&banner::text(config, &facts)),
        LogFormat::Json => banner::log(config, &facts),
    }
    log.flush();
    let mut unannounced = std::pin::pin!(announce_aside(settings.clone(), facts, json));
    let (process, files) = (reload.process.clone(), watch::Sender::new(node.reloads()));
    let reloading = tokio::spawn(reload.at_each(hangups, files.subscribe()));

    let failed = loop {
        let restart_due = node.restart_due();
        tokio::select! {
            signal = signals.next() => {
                tracing::info!(signal, "stopping; a second signal stops at once");
                break None;
            }
            failure = node.failed() => break Some(failure.into()),
            failure = &mut unannounced => break Some(failure),
            () = restart_due => tracing::info!("BookKeeper is back; opening the data directory again"),
        }
        node.stop().await?;
        let Some(again) = start(settings, &process, state.as_ref(), &mut signals).await? else {
            return Ok(Ended::Starting);
        };
        node = again;
        files.send_replace(node.reloads());
    };
    reloading.abort();
    tokio::select! {
        stopped = node.stop() => stopped?,
        signal = signals.next() => {
            return Err(Failure::failed(format!("{signal} again: stopped at once"))
                .hint("nothing acknowledged is lost; the next start recovers the journal's tail"));
        }
    }
    match failed {
        Some(failure) => Err(failure),
        None => {
            tracing::info!("stopped");
            Ok(Ended::Running)
        }
    }
}

/// `None` if a signal has come first.
async fn start(
    settings: &Settings,
    process: &Process,
    state: Option<&Arc<StateFile>>,
    signals: &mut Signals,
) -> Result<Option<Node>, Failure> {
    // A task of its own, because some steps of a start block.
    let starting = tokio::spawn({
        let (settings, process) = (settings.clone(), process.clone());
        async move { Node::start_in(&settings, process).await }
    });
    let node = tokio::select! {
        biased;
        started = starting => started.map_err(|error| {
            Failure::failed(format!("the start ended: {error}"))
                .hint("this is a bug; the log has the details")
        })??,
        signal = signals.next() => {
            tracing::info!(signal, "stopped before the node was up");
            return Ok(None);
        }
    };
    if let Some(state) = state {
        tokio::select! {
            () = at_start::apply(Arc::clone(state), node.phase(), node.is_clustered()) => {}
            signal = signals.next() => {
                tracing::info!(signal, "stopping before apply.file is applied");
                node.stop().await?;
                return Ok(None);
            }
        }
    }
    Ok(Some(node))
}

/// Ends only if [`announce`] fails. Stdout may be a full pipe, which must not keep the node from stopping.
async fn announce_aside(settings: Settings, facts: Facts, json: bool) -> Failure {
    match tokio::task::spawn_blocking(move || announce(&settings, &facts, json)).await {
        Ok(Err(failure)) => failure,
        _ => std::future::pending().await,
    }
}

/// The one line on stdout that says clients are welcome.
fn announce(settings: &Settings, facts: &Facts, json: bool) -> Result<(), Failure> {
    if json {
        output::json([Ready {
            ready: true,
            kafka: facts.kafka.to_string(),
            advertised: facts.advertised.to_string(),
            listeners: map_of(facts.listeners.iter().map(|(name, at)| (&name[..], at.to_string()))),
            text: facts.text.map(|at| at.to_string()),
            pulsar: &facts.pulsar,
            admin: facts.admin.map(|at| at.to_string()),
            registry: facts.registry.as_deref(),
            durability: settings.durability.name(),
            io: &facts.io_path,
            data: settings.data_dir.display().to_string(),
        }])?;
    } else {
        output::text("ready\n")?;
    }
    // systemd starts what depends on this service now. Without systemd this does nothing.
    if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
        tracing::warn!(%error, "could not notify systemd that the node is ready");
    }
    Ok(())
}
