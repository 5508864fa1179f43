//! `thetis repl`: commands of the text protocol, typed, piped or one as arguments. Owns the loop, the
//! completion and the exit codes; the protocol's requests and replies are `thetis_text::client`'s.

mod line;
mod show;

use std::io::{self, BufRead, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::DefaultHistory;
use rustyline::validate::Validator;
use rustyline::{Context, Editor, Helper};
use thetis_net::Protocol;
use thetis_net::tls::TlsFault;
use thetis_node::config::Config;
use thetis_node::config::value::{Address, Listen, Value, wait};
use thetis_node::encoding::Decoded;
use thetis_text::client::{Client, Error, Refusal};
use thetis_text::command::COMMANDS;
use thetis_types::Outcome;

use crate::connect::local_address;
use crate::exit::{Exit, Failure};
use crate::login::LoginArgs;
use crate::tls::{self, TlsArgs};
use crate::{output, probe};
use line::Typed;
use show::Form;

/// How long a server may take to answer the greeting; one of another protocol may wait for more of it.
const GREETING_WAIT_MAX: Duration = Duration::from_secs(10);

/// Lines of history that are kept.
const HISTORY_LINES_MAX: usize = 1_000;

/// Arguments of `thetis repl`.
#[derive(Args, Debug)]
#[command(after_help = "\
With a command as arguments it runs that and ends: `thetis repl put orders one order`, `thetis \
repl get orders`. Without, it reads one command a line, typed or piped. `help` lists the \
commands, which may be written in lower case. `append TOPIC [expect=..] [session=..] TEXT` needs \
no length: the text is the rest of the line.
Except at the prompt, the first ERR ends it with exit code 1, or 5 if it is ERR uncertain.")]
pub(crate) struct ReplArgs {
    /// Text listener of a node [default: text.listen].
    #[arg(long, value_name = "HOST:PORT", value_parser = Address::parse)]
    addr: Option<Address>,
    /// Print each reply as a line of JSON.
    #[arg(long)]
    json: bool,
    /// Only send commands that read; show the others as they were understood.
    #[arg(long)]
    dry_run: bool,
    /// When piped: continue after an ERR, and report it in the exit code.
    #[arg(long)]
    keep_going: bool,
    /// Longest wait for a response; FOLLOW waits for records as long as it takes.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = wait)]
    timeout: Duration,
    /// File whose first line is sent with AUTH before anything else.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    #[command(flatten)]
    login: LoginArgs,
    #[command(flatten)]
    tls: TlsArgs,
    /// One command and its arguments, instead of lines; all remaining arguments belong to it.
    #[arg(value_name = "COMMAND", trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
}

/// Runs until the input ends, `quit`, or an error.
pub(crate) fn run(config: Option<&Path>, args: &ReplArgs) -> Result<Exit, Failure> {
    // In the middle of other words, it may be the text of a record.
    let mut from_flag = args.command.iter().skip_while(|word| *word != "--dry-run");
    let is_late_flag =
        from_flag.next().is_some() && from_flag.next().is_none_or(|it| it.starts_with('-'));
    if !args.dry_run && is_late_flag {
        let why = "--dry-run would be a part of the command; nothing was sent";
        return Err(Failure::usage(why).hint("write it before the command"));
    }
    let address = match &args.addr {
        Some(address) => address.clone(),
        None => configured(config)?,
    };
    let client = open(&address, args)?;
    if !args.command.is_empty() {
        let lines = std::iter::once(Ok(args.command.join(" ")));
        return lines_of(lines, client, args);
    }
    if io::stdin().is_terminal() {
        interactive(&address, client, args)
    } else {
        lines_of(Decoded::new(io::stdin().lock()).lines(), client, args)
    }
}

/// Connects and says the token, or the user.
fn open(address: &Address, args: &ReplArgs) -> Result<Client, Failure> {
    let tls = args.tls.load(None)?;
    let wait = args.timeout.min(GREETING_WAIT_MAX);
    let mut client = Client::connect_within(&address.host, address.port, tls.as_ref(), wait)
        .map_err(|error| unconnected(address, tls.is_some(), wait, error))?;
    client.set_wait(Some(args.timeout))?;
    if let Some(path) = &args.token_file {
        client.authenticate(&thetis_input::secret::token(path, output::warn)?)?;
    } else if let Some(login) = args.login.load(None)? {
        client.log_in(&login.user, &login.password)?;
    }
    Ok(client)
}

/// Why there is no connection.
fn unconnected(address: &Address, has_tls: bool, wait: Duration, error: Error) -> Failure {
    match &error {
        Error::Unreachable { error: cause, .. } => match TlsFault::of(cause) {
            Some(fault) => tls::failure(address, fault, None),
            None => Failure::from(error).hint(format!(
                "start a node with `thetis serve --text {address}`, or name another with --addr"
            )),
        },
        Error::Broken(_) => {
            // Under TLS other questions are not asked.
            if !has_tls
                && let Some(failure) =
                    probe::wrong_listener(address, Protocol::Text, "--addr", wait)
            {
                return failure;
            }
            Failure::failed(format!("{address} does not speak the text protocol"))
                .hint("name the text listener of a node, its text.listen, with --addr HOST:PORT")
        }
        Error::Refused(_) => {
            Failure::from(error).hint("name the authority of its certificate: --tls-ca FILE")
        }
        _ => error.into(),
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let exit = match (&error, error.outcome()) {
            (Error::Unreachable { .. }, _) => Exit::Unreachable,
            (Error::Unsent { .. }, _) => Exit::Usage,
            (_, outcome) => exit_of(outcome),
        };
        let is_late = |error: &io::Error| {
            matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
        };
        let message = match &error {
            Error::Broken(error) if is_late(error) => {
                "no response came within the --timeout".to_owned()
            }
            error => error.to_string(),
        };
        let failure = Failure::new(exit, message);
        match exit {
            Exit::Uncertain => failure.hint("the last command may or may not have been done"),
            _ => failure,
        }
    }
}

/// What a command ends with that was refused or broke off.
fn exit_of(outcome: Outcome) -> Exit {
    match outcome {
        Outcome::MayHaveCommitted => Exit::Uncertain,
        Outcome::NotCommitted | Outcome::Committed => Exit::Failed,
    }
}

/// The listener of this directory's configuration.
fn configured(config: Option<&Path>) -> Result<Address, Failure> {
    match Config::load(config, &[])?.settings.text_listen {
        Listen::At(address) => Ok(local_address(address)),
        Listen::Off => Err(Failure::usage("text.listen is not set here")
            .hint("start the node with --text HOST:PORT, and name that address with --addr")),
    }
}

/// One command a line until the lines end.
fn lines_of(
    mut lines: impl Iterator<Item = io::Result<String>>,
    mut client: Client,
    args: &ReplArgs,
) -> Result<Exit, Failure> {
    let mut exit = Exit::Done;
    while let Some(line) = lines.next() {
        let line =
            line.map_err(|error| Failure::failed(format!("could not read stdin: {error}")))?;
        match line::read(&line) {
            Typed::Nothing => {}
            Typed::Quit => break,
            Typed::Help => output::text(&line::help())?,
            Typed::Request(request) => {
                let answered = answer(&mut client, &request, args);
                let is_unread = answered.as_ref().is_err_and(|it| it.exit == Exit::Done);
                if is_unread && lines.next().is_some() {
                    return Err(Failure::failed(
                        "stdout was closed, so the remaining lines were not sent",
                    ));
                }
                if let Some(refusal) = answered? {
                    // Once something is uncertain, all is.
                    if exit != Exit::Uncertain {
                        exit = exit_of(refusal.outcome());
                    }
                    if !args.keep_going {
                        break;
                    }
                }
            }
        }
    }
    Ok(exit)
}

/// Asks and prints all there is to print; tells of a refusal.
fn answer(
    client: &mut Client,
    request: &[u8],
    args: &ReplArgs,
) -> Result<Option<Refusal>, Failure> {
    if args.dry_run && line::changes(request) {
        output::text(&show::unsent(request, args.json))?;
        return Ok(None);
    }
    let mut is_following = request.starts_with(b"FOLLOW");
    client.set_wait(Some(args.timeout))?;
    let form = match (args.json, output::is_terminal()) {
        (true, _) => Form::Json,
        (false, true) => Form::Terminal,
        (false, false) => Form::Piped,
    };
    let mut reply = client.ask(request)?;
    loop {
        output::text(&show::reply(request, &reply, form))?;
        let refusal = Refusal::of(&reply);
        if let Some(meant) = refusal.as_ref().and_then(|_| line::meant(request)) {
            output::note(&format!("  hint: did you mean {meant}?"));
        }
        is_following &= refusal.is_none() && !reply.starts_with(b"END");
        if !is_following {
            return Ok(refusal);
        }
        client.set_wait(None)?;
        reply = client
            .receive()
            .map_err(|error| Failure::failed(format!("FOLLOW has ended: {error}")))?;
    }
}

/// The names of topics, as far as they can be told.
fn topics(client: &mut Client) -> Result<Vec<String>, Failure> {
    match client.topics() {
        Err(Error::Refused(_)) => Ok(Vec::new()),
        told => Ok(told?),
    }
}

/// With history, completion and a prompt. A connection that broke is made again
/// for the next command.
fn interactive(address: &Address, client: Client, args: &ReplArgs) -> Result<Exit, Failure> {
    let config = rustyline::Config::builder().max_history_size(HISTORY_LINES_MAX);
    let config = config.map_err(failed)?.build();
    let mut editor: Editor<Words, DefaultHistory> = Editor::with_config(config).map_err(failed)?;
    let history = std::env::home_dir().map(|home| home.join(".thetis_history"));
    if let Some(history) = &history {
        // The first time there is none.
        let _ = editor.load_history(history);
    }
    let ended = prompt(address, client, args, &mut editor);
    if let Some(history) = &history {
        editor.append_history(history).map_err(failed)?;
    }
    ended
}

fn failed(error: ReadlineError) -> Failure {
    Failure::failed(format!("terminal: {error}"))
}

/// Reads and answers lines until the user leaves.
fn prompt(
    address: &Address,
    mut client: Client,
    args: &ReplArgs,
    editor: &mut Editor<Words, DefaultHistory>,
) -> Result<Exit, Failure> {
    output::text(&format!("{address}; help lists the commands, Ctrl-D leaves\n"))?;
    editor.set_helper(Some(Words { topics: topics(&mut client)? }));
    let mut connection = Some(client);
    loop {
        match editor.readline("thetis> ") {
            Ok(line) => {
                let typed = line::read(&line);
                // A token is nothing to keep.
                let is_token = matches!(&typed, Typed::Request(body) if body.starts_with(b"AUTH"));
                if typed != Typed::Nothing && !is_token {
                    editor.add_history_entry(line.as_str()).map_err(failed)?;
                }
                match typed {
                    Typed::Nothing => {}
                    Typed::Quit => break,
                    Typed::Help => output::text(&line::help())?,
                    Typed::Request(request) => {
                        let connected = match connection.take() {
                            Some(client) => Ok(client),
                            None => open(address, args),
                        };
                        let answered = connected.and_then(|mut client| {
                            answer(&mut client, &request, args)?;
                            if request.starts_with(b"REGISTER") || request.starts_with(b"DROP") {
                                editor.set_helper(Some(Words { topics: topics(&mut client)? }));
                            }
                            Ok(client)
                        });
                        match answered {
                            Ok(client) => connection = Some(client),
                            Err(failure) => {
                                let _exit = failure.report();
                            }
                        }
                    }
                }
            }
            Err(ReadlineError::Interrupted) => {}
            Err(ReadlineError::Eof) => break,
            Err(error) => return Err(failed(error)),
        }
    }
    Ok(Exit::Done)
}

/// What a line is completed with: commands first, then topics.
struct Words {
    topics: Vec<String>,
}

impl Helper for Words {}
impl Highlighter for Words {}
impl Validator for Words {}
impl Hinter for Words {
    type Hint = String;
}

impl Completer for Words {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        position: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let typed = &line[..position];
        let start = typed.rfind(' ').map_or(0, |space| space + 1);
        let word = &typed[start..];
        let candidates = match typed[..start].split_whitespace().count() {
            0 => {
                let word = word.to_ascii_uppercase();
                let matching = COMMANDS.iter().filter(|spec| spec.word.starts_with(&word));
                matching.map(|spec| format!("{} ", spec.word)).collect()
            }
            1 => {
                let matching = self.topics.iter().filter(|topic| topic.starts_with(word));
                matching.map(|topic| format!("{topic} ")).collect()
            }
            _ => Vec::new(),
        };
        Ok((start, candidates))
    }
}
