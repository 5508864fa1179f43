//! Files with a user's name and password. Passwords never stand on a command line, where others can read them.

use std::path::Path;

use crate::{Error, encoding};

/// A user's name and password.
#[derive(Clone)]
pub struct Login {
    /// The name.
    pub user: String,
    /// The password.
    pub password: String,
}

impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Login({})", self.user)
    }
}

impl Login {
    /// Reads the first line of a file.
    pub fn read(path: &Path) -> Result<Login, Error> {
        let line = first_line(path)?;
        match line.split_once(':') {
            Some((user, password)) if !user.is_empty() && !password.is_empty() => {
                Ok(Login { user: user.to_owned(), password: password.to_owned() })
            }
            _ => Err(Error::settings(format!(
                "the first line of {} is not NAME:PASSWORD",
                path.display()
            ))),
        }
    }
}

/// The first line of a file, such as a password.
pub fn first_line(path: &Path) -> Result<String, Error> {
    let text = encoding::read(path)
        .map_err(|error| Error::settings(format!("could not read {}: {error}", path.display())))?;
    Ok(text.lines().next().unwrap_or_default().to_owned())
}
