//! `thetis verify --admin`: has a running node, and every other node of its cluster, read its journal files.

use serde::Serialize;
use thetis_admin::api::NoParams;
use thetis_admin::operations::verify::{DamagedFile, OtherNode, VERIFY_NODE, Verified};
use thetis_types::ColdSort;

use crate::admin::Node;
use crate::exit::{Exit, Failure};
use crate::output::{self, Table};

/// A line under `--json`. Fields are only added.
#[derive(Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Line<'a> {
    Node {
        node: Option<u32>,
        files: usize,
        bytes: u64,
        repaired: u64,
        damaged: &'a [DamagedFile],
        unchecked: &'a [String],
    },
    Unverified {
        node: u32,
        why: &'a str,
    },
    Summary {
        sound: bool,
    },
}

/// Verifies `first` and the nodes that it names.
pub(super) fn run(first: &Node, is_json: bool) -> Result<Exit, Failure> {
    let mut nodes: Vec<Verified> = vec![first.call(VERIFY_NODE, &NoParams {})?];
    let mut unverified = Vec::new();
    // One after the other: each reads as fast as its disk allows.
    for other in nodes[0].others.clone() {
        match ask(first, &other) {
            Ok(verified) => nodes.push(verified),
            Err(why) => unverified.push((other.node, why)),
        }
    }
    nodes.cold_sort_by_key(|it| it.node);
    let incomplete = nodes.iter().filter(|it| it.is_incomplete).filter_map(|it| it.node);
    unverified.extend(incomplete.map(|node| (node, "a shard has no leader".to_owned())));
    let is_damaged = nodes.iter().any(|it| !it.damaged.is_empty());
    if is_json {
        let lines = nodes.iter().map(|it| Line::Node {
            node: it.node,
            files: it.files,
            bytes: it.bytes,
            repaired: it.repaired,
            damaged: &it.damaged,
            unchecked: &it.unchecked,
        });
        let others = unverified.iter().map(|(node, why)| Line::Unverified { node: *node, why });
        let summary = Line::Summary { sound: !is_damaged && unverified.is_empty() };
        output::json(lines.chain(others).chain([summary]))?;
    } else {
        output::text(&text(&nodes, &unverified))?;
    }
    match (is_damaged, unverified.first()) {
        (true, _) => Ok(Exit::Damaged),
        (false, None) => Ok(Exit::Done),
        (false, Some((node, _))) => {
            let failure = Failure::failed(format!("node {node} was not verified"));
            Err(failure.hint("run the command again when every node runs and has --admin"))
        }
    }
}

fn ask(first: &Node, other: &OtherNode) -> Result<Verified, String> {
    if other.away {
        return Err("it is unavailable".to_owned());
    }
    let origin = other.admin.as_ref().ok_or("it has no admin listener")?;
    let verified = first.other(origin).and_then(|node| node.call(VERIFY_NODE, &NoParams {}));
    verified.map_err(Failure::into_message)
}

fn text(nodes: &[Verified], unverified: &[(u32, String)]) -> String {
    let mut text = String::new();
    let mut table = Table::new(&["NODE", "SHARD", "ENGINE", "FILE", "WHY"]);
    for node in nodes {
        for DamagedFile { shard, engine, file, why } in &node.damaged {
            table.row(cells![node.node, shard, engine, file, why]);
        }
    }
    if nodes.iter().any(|it| !it.damaged.is_empty()) {
        text = table.text() + "\n";
    }
    for node in nodes {
        text.push_str(&format!(
            "{}{}: {} files, {}, {} repaired, {} damaged\n",
            node.node.map_or_else(String::new, |node| format!("node {node} ")),
            if node.damaged.is_empty() { "sound" } else { "DAMAGED" },
            node.files,
            output::bytes(node.bytes),
            node.repaired,
            node.damaged.len(),
        ));
        text.extend(node.unchecked.iter().map(|what| format!("  not checked: {what}\n")));
    }
    for (node, why) in unverified {
        text.push_str(&format!("node {node} NOT VERIFIED: {why}\n"));
    }
    text
}
