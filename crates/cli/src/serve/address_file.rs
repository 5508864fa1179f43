//! `serve --advertised-from`: waits for an address that is known only after the process has started.

use std::path::Path;
use std::{fs, io};

use thetis_node::config::value::Address;

use super::signals::Signals;
use crate::exit::Failure;
use crate::output;
use crate::stop::POLL_EVERY;

/// The address in the first line of the file, or `None` if a signal ends the wait.
pub(super) fn wait_for(path: &Path) -> Result<Option<Address>, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let line = runtime
        .and_then(|it| it.block_on(first_line(path)))
        .map_err(|error| Failure::failed(format!("could not watch signals: {error}")))?;
    let Some(line) = line else { return Ok(None) };
    let why = match line.parse::<Address>() {
        Ok(address) if !address.is_unspecified() && address.port != 0 => return Ok(Some(address)),
        Ok(_) => "clients cannot connect to it",
        Err(why) => why,
    };
    Err(Failure::usage(format!("{} contains {line:?}: {why}", path.display()))
        .hint("write the address that clients use, such as localhost:32768"))
}

async fn first_line(path: &Path) -> io::Result<Option<String>> {
    // The first process of a container ignores signals that it has no handler for.
    let mut signals = Signals::install()?;
    let mut reported = String::new();
    loop {
        // While the file is being copied, it may be empty or still belong to root.
        let why = match fs::read_to_string(path).as_ref().map(|text| text.trim().lines().next()) {
            Ok(Some(line)) => return Ok(Some(line.to_owned())),
            Ok(None) => "it is empty".to_owned(),
            Err(error) => error.to_string(),
        };
        if why != reported {
            output::note(&format!("waiting for an address in {}: {why}", path.display()));
            reported = why;
        }
        if tokio::time::timeout(POLL_EVERY, signals.next()).await.is_ok() {
            return Ok(None);
        }
    }
}
