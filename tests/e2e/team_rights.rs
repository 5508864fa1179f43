//! Groups and user names from tokens. The steps are in `team_rights.py` and `console/providers.js`.

use serde_json::json;
use thetis_e2e::builder::Listener::{Admin, Pulsar, PulsarHttp, Registry, Text};
use thetis_e2e::console;
use thetis_e2e::driver::Driver;
use thetis_e2e::server::Server;

/// Starts the nodes that a script asks for with `start COUNT FLAG...`, and tells it their addresses.
fn serve(script: impl FnOnce(&str) -> Driver) {
    let files = tempfile::tempdir().expect("there is room");
    let login = files.path().join("root");
    std::fs::write(&login, "root:secret").expect("there is room");
    let secured = Server::builder()
        .listen(&[Admin, Pulsar, PulsarHttp, Registry, Text])
        .login("root", "secret")
        .flags([&format!("--access-admin-file={}", login.display()), "--access-enforce-acls=true"])
        .flags(["kafka", "pulsar", "text", "admin"].map(|it| format!("--{it}-authenticate=true")));
    let addresses = |it: &Server| {
        json!({
            "kafka": it.bootstrap(), "admin": it.admin(), "pulsar": it.pulsar(), "web": it.pulsar_http(),
            "registry": it.address(Registry), "text": it.text(),
        })
    };
    let (mut singles, mut clusters) = (Vec::new(), Vec::new());
    let mut script = script(&files.path().display().to_string());
    while let Some(line) = script.next_line() {
        if let Some(flags) = line.strip_prefix("start 1 ") {
            let node = secured.clone().flags(flags.split(' ')).start();
            script.send(&json!([addresses(&node)]).to_string());
            singles.push(node);
        } else if let Some(flags) = line.strip_prefix("start 3 ") {
            let nodes = secured.clone().flags(flags.split(' ')).cluster(3);
            script.send(&json!(Vec::from_iter(nodes.iter().map(addresses))).to_string());
            clusters.push(nodes);
        } else if let Some(words) = line.strip_prefix("logged ") {
            singles.last().expect("a node was started").await_log(words);
        }
    }
    script.finish();
}

fn run(case: &str) {
    serve(|files| Driver::python("team_rights.py", &[case, files]));
}

#[test]
fn groups_hold_through_every_protocol_at_every_node() {
    run("groups");
}

#[test]
fn a_token_without_the_groups_claim_escapes_no_denial() {
    run("missing_claim");
}

#[test]
fn a_chosen_name_is_nobody_elses() {
    run("names");
}

#[test]
#[ignore = "ci: nightly"]
fn a_link_relies_on_groups_only_if_told_to() {
    run("links");
}

#[test]
#[ignore = "ci: browser, nightly"]
fn users_log_in_at_mocks_of_google_and_entra_id() {
    serve(|files| Driver::spawn(console::command("providers.js").arg(files)));
}
