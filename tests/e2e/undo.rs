//! Protected topics, and restoring what was deleted.
//! The cases are in `clients/python/undo`.

use thetis_e2e::builder::Builder;
use thetis_e2e::server::Server;

use crate::links::{Sites, node, three};

fn with_undo() -> Builder {
    node().flags(["--topic-undo=1d", "--topic-auto-create=false"])
}

fn run(case: &str, nodes: Vec<Server>) {
    Sites::of([("west", nodes)])
        .run(case, tempfile::tempdir().expect("a directory can be made").path());
}

#[test]
fn mistakes_are_refused_or_undone() {
    let node =
        with_undo().flags(["--access-enforce-acls=true", "--access-super-users=User:ANONYMOUS"]);
    run("undo.mistakes", vec![node.start()]);
}

#[test]
fn a_restore_reaches_the_copy_at_a_second_site() {
    let nodes = ["east", "west"].map(|site| (site, vec![with_undo().start()]));
    let directory = tempfile::tempdir().expect("a directory can be made");
    Sites::of(nodes).run("undo.second_site", directory.path());
}

#[test]
#[ignore = "ci: slow"]
fn readers_go_on_after_a_deletion_a_kill_and_a_restore() {
    run("undo.under_load", three(with_undo()));
}

#[test]
#[ignore = "ci: nightly"]
fn readers_go_on_in_an_object_profile_too() {
    let bucket = tempfile::tempdir().expect("a directory can be made");
    let url = format!("--objects=file://{}", bucket.path().display());
    run(
        "undo.under_load",
        three(with_undo().flags([
            &url,
            "--topic-profile=OBJECT_WAL_SYNC_OBJECT",
            "--objects-linger=20ms",
        ])),
    );
}
