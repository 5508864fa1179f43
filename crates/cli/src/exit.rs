//! Exit codes, which are a promise to scripts, and failures, which are messages to people. Owns the
//! conversion of each kind of error into the two; a command returns an `Exit` only if it has several.

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::process::ExitCode;

use thetis_input::escape;
use thetis_node::config::ConfigError;
use thetis_stdio::input::InputError;
use thetis_stdio::send::SendError;

use crate::output;

/// What the process tells its parent. Numbers are never reused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum Exit {
    /// Done.
    Done = 0,
    /// The request was refused or failed, and did not happen.
    Failed = 1,
    /// The command line or the configuration is wrong.
    Usage = 2,
    /// `verify` or `inspect` found damage, or `link verify` a difference.
    Damaged = 3,
    /// No server answers at the address.
    Unreachable = 4,
    /// Some records may or may not have been written, or a change made (invariant CERTAIN).
    Uncertain = 5,
}

/// The table of exit codes as `thetis --help` shows it.
pub(crate) const HELP: &str = "\
Exit codes:
  0  done
  1  refused or failed; it did not happen
  2  wrong command line or configuration
  3  damage found in a data directory, or a copy differs from its source
  4  no server responds at the address
  5  uncertain: records may or may not have been written, or a change made";

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit as u8)
    }
}

/// A command that did not do what it was asked.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    message: String,
    hint: Option<String>,
}

impl Failure {
    /// A failure with a message: lower case, no full stop, values named. It is one line, also if a name or a
    /// server's words in it have more.
    pub(crate) fn new(exit: Exit, message: impl Into<String>) -> Failure {
        Failure { exit, message: escape::line(&message.into()).into_owned(), hint: None }
    }

    /// The request was refused or failed, and did not happen.
    pub(crate) fn failed(message: impl Display) -> Failure {
        Failure::new(Exit::Failed, message.to_string())
    }

    /// The command line or the configuration is wrong.
    pub(crate) fn usage(message: impl Display) -> Failure {
        Failure::new(Exit::Usage, message.to_string())
    }

    /// An action on a file or directory has failed.
    pub(crate) fn on_path(verb: &str, path: &Path, error: &io::Error) -> Failure {
        Failure::failed(format!("could not {verb} {}: {error}", path.display()))
    }

    /// Adds what to do about it.
    #[must_use]
    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Failure {
        self.hint = Some(hint.into());
        self
    }

    /// Says where in the input it happened.
    #[must_use]
    pub(crate) fn within(mut self, place: &str) -> Failure {
        self.message = format!("{place}: {}", self.message);
        self
    }

    /// Changes the words of its message.
    #[must_use]
    pub(crate) fn reworded(self, change: impl FnOnce(&str) -> String) -> Failure {
        Failure { message: change(&self.message), ..self }
    }

    /// Whether records may have been written without an acknowledgement.
    pub(crate) fn is_uncertain(&self) -> bool {
        self.exit == Exit::Uncertain
    }

    /// What went wrong, without the hint.
    pub(crate) fn into_message(self) -> String {
        self.message
    }

    /// Writes the message to stderr and gives the exit code. Without a message nothing is written:
    /// a reader that closed our stdout knows what it did.
    pub(crate) fn report(self) -> Exit {
        for line in self.message.lines() {
            output::note(&format!("thetis: {line}"));
        }
        if let Some(hint) = self.hint {
            output::note(&format!("  hint: {hint}"));
        }
        self.exit
    }

    /// The same as a line of the log.
    pub(crate) fn log(&self) -> Exit {
        tracing::error!(hint = self.hint, "{}", self.message);
        self.exit
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Failure {
        Failure { exit: Exit::Usage, message: error.to_string(), hint: None }
    }
}

impl From<thetis_node::Error> for Failure {
    fn from(error: thetis_node::Error) -> Failure {
        let exit = match error.kind() {
            thetis_node::ErrorKind::Settings => Exit::Usage,
            _ => Exit::Failed,
        };
        Failure { exit, message: error.to_string(), hint: error.remedy().map(str::to_owned) }
    }
}

impl From<InputError> for Failure {
    fn from(error: InputError) -> Failure {
        Failure { hint: error.hint.map(str::to_owned), ..Failure::failed(error.message) }
    }
}

impl From<SendError> for Failure {
    fn from(error: SendError) -> Failure {
        match error {
            SendError::Input(error) => error.into(),
            SendError::Client(error) => error.into(),
        }
    }
}

/// Errors of our own stdout. A closed pipe (`thetis consume t | head`) is a reader that has enough.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Failure::new(Exit::Done, "");
        }
        Failure::failed(format!("could not write to stdout: {error}"))
    }
}
