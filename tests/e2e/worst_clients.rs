//! An experiment: one client sends the worst that each limit allows, and what is just past it, to a node with 1 GiB of
//! memory, while another client makes small requests. `clients/python/worst_clients` has the cases and starts the nodes.
//!
//! `THETIS_E2E_WORST_CASES` selects the cases whose names contain one of its words, separated by commas.

use thetis_e2e::driver::Driver;
use thetis_e2e::say;
use thetis_e2e::server::{free_address, program};

const LISTENERS: [&str; 6] = ["kafka", "pulsar", "pulsar-http", "text", "admin", "registry"];

#[test]
#[ignore = "takes minutes: cargo xtask experiment worst-clients"]
fn no_client_takes_the_node() {
    let mut arguments = vec![format!("--binary={}", program().display())];
    arguments.extend(LISTENERS.map(|name| format!("--listener={name}={}", free_address())));
    let words = std::env::var("THETIS_E2E_WORST_CASES");
    arguments.extend(words.map(|words| format!("--cases={words}")));
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let mut cases = Driver::python("worst_clients", &arguments);
    while let Some(line) = cases.next_line() {
        say(&line);
    }
    cases.finish();
}
