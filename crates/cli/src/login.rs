//! The user as whom a command talks to a node.

use std::path::{Path, PathBuf};

use clap::Args;
use thetis_input::secret::{self, SecretError};
use thetis_node::config::LOGIN_VARIABLE;
use thetis_node::login::Login;

use crate::exit::Failure;
use crate::output::warn;

/// The flag of commands that talk to a node.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct LoginArgs {
    /// File with the line NAME:PASSWORD, where the node asks for a user [env: THETIS_LOGIN].
    #[arg(long, value_name = "FILE")]
    login: Option<PathBuf>,
}

impl LoginArgs {
    /// Whom to log in as; `None` if nobody says. `saved` is the file of a profile, in place of the flag.
    pub(crate) fn load(&self, saved: Option<&Path>) -> Result<Option<Login>, Failure> {
        let named = thetis_node::config::path_variable(LOGIN_VARIABLE);
        read(self.login.as_deref().or(saved).or(named.as_deref()))
    }
}

/// Reads a login, if a file is named.
pub(crate) fn read(file: Option<&Path>) -> Result<Option<Login>, Failure> {
    Ok(file.map(|path| secret::login(path, warn)).transpose()?)
}

impl From<SecretError> for Failure {
    fn from(error: SecretError) -> Failure {
        Failure::usage(error)
    }
}
