//! The console in headless Chromium. Starts the scripts of `tests/console`; what they check is theirs.

use std::process::Command;

use crate::driver::Driver;
use crate::{repository, tool};

/// The command that runs a script of `tests/console`.
#[must_use]
pub fn command(name: &str) -> Command {
    let mut command = Command::new("node");
    command.env("NODE_PATH", tool("console/node_modules", "THETIS_E2E_BROWSER_MODULES"));
    command.arg(repository().join("tests/console").join(name));
    command
}

/// Starts a script of `tests/console` on the console at `admin_address`, which is `host:port`.
#[must_use]
pub fn script(name: &str, admin_address: &str, arguments: &[&str]) -> Driver {
    Driver::spawn(command(name).arg(format!("http://{admin_address}/")).args(arguments))
}

/// Opens a page such as `#/clients`, logs in with a user and a password if they are given, and waits until the page shows
/// all of `texts` at once.
///
/// # Panics
/// When it does not, with the text of the page; or when a script of the page fails.
pub fn shows(admin_address: &str, login: Option<(&str, &str)>, page: &str, texts: &[&str]) {
    let (user, password) = login.unwrap_or_default();
    script("shows.js", admin_address, &[&[user, password, page], texts].concat()).finish();
}
