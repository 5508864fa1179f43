//! How `thetis link` prints plans, links and comparisons for people.

use std::io;

use thetis_admin::api::links::{
    AbortedAtFailover, LinkComparison, LinkPlan, LinkStatus, LinkTopicState,
};

use crate::output::{self, Table, counted, word};

pub(super) fn plan(plan: &LinkPlan) -> io::Result<()> {
    if !plan.topics.is_empty() {
        let rows = plan.topics.iter().map(|it| cells![it.topic, it.partitions, it.records]);
        output::text(&Table::of(&["TOPIC", "PARTITIONS", "RECORDS"], rows).text())?;
        let (groups, acls) = (counted(plan.groups, "group"), counted(plan.acls, "ACL"));
        output::line(&format!("with {groups}, {acls} and {}", counted(plan.schemas, "schema")))?;
    }
    plan.notes.iter().try_for_each(|it| output::line(&format!("note: {it}")))?;
    plan.problems.iter().try_for_each(|it| output::line(&format!("problem: {it}")))
}

fn seconds(ms: u64) -> String {
    format!("{}.{}", ms / 1_000, ms % 1_000 / 100)
}

pub(super) fn list(all: &[LinkStatus], is_json: bool) -> io::Result<()> {
    let table = table! { for it in all;
        "LINK" => it.name,
        "STATE" => word(it.state),
        "SOURCE" => it.source.join(","),
        "TOPICS" => it.topic_count,
        "FAULTS" => it.faults.len(),
        "LAG" => it.lag.lag_records,
        "SECONDS" => it.lag.lag_ms.map(seconds),
    };
    output::list(is_json, all, &table.or_note("there is no link; see `thetis link plan --help`"))
}

pub(super) fn status(link: &LinkStatus, with_partitions: bool, is_json: bool) -> io::Result<()> {
    if is_json {
        return output::json([link]);
    }
    for (name, value) in facts(link) {
        output::line(&format!("{name:8} {value}"))?;
    }
    let table = table! { for it in &link.topics;
        "TOPIC" => it.topic,
        "STATE" => word(it.state),
        "PARTITIONS" => it.partitions.len(),
        "LAG" => it.lag.lag_records,
        "SECONDS" => it.lag.lag_ms.map(seconds),
    };
    let all = link.topics.iter().flat_map(|it| std::iter::repeat(&it.topic).zip(&it.partitions));
    let partitions = table! { for (topic, it) in all;
        "TOPIC" => topic,
        "PARTITION" => it.partition,
        "END" => it.end,
        "SOURCE-END" => it.source_end,
        "STOPPED" => it.stopped.map(word),
        "LAG" => it.lag.lag_records,
        "SECONDS" => it.lag.lag_ms.map(seconds),
    };
    if !link.topics.is_empty() {
        let shown = if with_partitions { partitions } else { table };
        output::text(&format!("\n{}", shown.text()))?;
    }
    if link.topics.iter().any(|it| it.state == LinkTopicState::FailedOver) {
        output::line("")?;
        output::line(
            "A topic that failed over lacks LAG records that the source was seen to have, and perhaps more from its last SECONDS.",
        )?;
    }
    for topic in &link.topics {
        for AbortedAtFailover { partition, producer_id, first_offset } in &topic.aborted {
            output::line(&format!(
                "{}/{partition}: the transaction of producer {producer_id} from offset {first_offset} was aborted here; the source or another partition may have committed it",
                topic.topic
            ))?;
        }
    }
    Ok(())
}

fn facts(link: &LinkStatus) -> Vec<(&'static str, String)> {
    let user = link.user.as_ref().map(|it| format!(" as {it}")).unwrap_or_default();
    let source =
        format!("{}{user}{}", link.source.join(","), if link.has_tls { ", with TLS" } else { "" });
    let but = if link.excluded.is_empty() { "" } else { " but not " };
    let mut facts = vec![
        ("link", link.name.clone()),
        ("state", word(link.state)),
        ("source", source),
        ("topics", format!("{}{but}{}", link.chosen.join(","), link.excluded.join(","))),
    ];
    facts.extend(link.registry_url.clone().map(|it| ("registry", it)));
    facts.extend(
        link.bytes_per_second.map(|it| ("rate", format!("at most {}/s", output::bytes(it)))),
    );
    facts.extend((!link.copies_acls).then(|| ("acls", "not copied".to_owned())));
    facts.extend(link.groups_lag_ms.map(|it| ("groups", format!("copied {} s ago", seconds(it)))));
    facts.extend(link.faults.iter().map(|it| ("fault", it.clone())));
    facts.extend(link.notes.iter().map(|it| ("note", it.clone())));
    facts
}

pub(super) fn comparisons(all: &[LinkComparison]) -> io::Result<()> {
    let topics = all.chunk_by(|a, b| a.topic == b.topic).filter(|its| !its[0].topic.is_empty());
    let table = table! { for partitions in topics;
        "TOPIC" => partitions[0].topic,
        "EQUAL" => partitions.iter().map(|it| it.equal).sum::<u64>(),
        "COMPACTED" => partitions.iter().map(|it| it.compacted).sum::<u64>(),
        "NOT-COPIED" => partitions.iter().map(|it| it.not_copied).sum::<u64>(),
        "DIFFERENT-PARTITIONS" => partitions.iter().filter(|it| it.difference.is_some()).count(),
    };
    output::text(&table.text())?;
    for it in all {
        match &it.difference {
            Some(difference) if it.topic.is_empty() => output::line(difference)?,
            Some(difference) => {
                output::line(&format!("{}/{}: {difference}", it.topic, it.partition))?
            }
            None => {}
        }
    }
    Ok(())
}
