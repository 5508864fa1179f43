//! Protected topics and denials, at every entrance. The cases are in `clients/python/safeguards`.

use crate::links::{Sites, node};

fn run<const N: usize>(case: &str, sites: [&'static str; N]) {
    run_with(case, sites, &[]);
}

fn run_with<const N: usize>(case: &str, sites: [&'static str; N], further: &[&str]) {
    let flags = ["--access-enforce-acls=true", "--access-super-users=User:ANONYMOUS"];
    let nodes = sites.map(|site| (site, vec![node().flags(flags).flags(further).start()]));
    let directory = tempfile::tempdir().expect("a directory can be made");
    Sites::of(nodes).run(&format!("safeguards.{case}"), directory.path());
}

#[test]
#[ignore = "ci: slow"]
fn no_way_leads_past_a_protection_or_a_denial() {
    run("every_way", ["east", "west"]);
}

#[test]
fn rescued_records_keep_the_denials_of_their_source() {
    run_with("rescued", ["east", "west"], &["--access-allow-without-acls=true"]);
}

#[test]
fn a_restore_opens_no_topic_whose_permissions_were_revoked() {
    run_with(
        "restored_permissions",
        ["west"],
        &["--access-allow-without-acls=true", "--topic-undo=1h"],
    );
}

#[test]
#[ignore = "ci: slow"]
fn no_deletion_opens_a_copy() {
    run_with(
        "deleted_copies",
        ["east", "west"],
        &["--access-allow-without-acls=true", "--topic-undo=1h"],
    );
}

#[test]
fn mapping_rules_name_the_users_of_certificates() {
    run("certificate_names", ["west"]);
}
