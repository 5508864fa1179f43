//! Applies a node's `apply.file`. If the cluster refuses it, the node reports that and serves: a topic that somebody has grown
//! by hand must not keep nodes from restarting.

use std::sync::Arc;
use std::time::Duration;

use thetis_admin::Phase;
use thetis_admin::api::state::{FileOutcome, StateChange};
use thetis_admin::api::{Code, Error, Outcome};
use tokio::task::spawn_blocking;

use super::StateFile;

/// How often a node of a cluster tries its file. Other nodes may be making the same changes, or still be starting.
const START_TRIES_MAX: u32 = 20;
const START_PAUSE: Duration = Duration::from_secs(1);

/// Time between two looks at a file that was refused.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);

/// Why a file is not applied.
struct FileRefusal {
    problems: Vec<String>,
    /// Whether an outage is the cause.
    may_pass: bool,
    /// Whether a later run may have corrected the file.
    is_overtaken: bool,
}

/// Returns when the file is applied, or reported as refused.
pub(crate) async fn apply(file: Arc<StateFile>, node: Phase, is_clustered: bool) {
    let mut tries_left = if is_clustered { START_TRIES_MAX } else { 1 };
    let refusal = loop {
        let Err(refusal) = try_once(&file, &node, true).await else { return };
        tries_left -= 1;
        if tries_left == 0 || refusal.is_overtaken {
            break refusal;
        }
        tokio::time::sleep(START_PAUSE).await;
    };
    log(&refusal);
    if file.state.report_refusal(&node, refusal.problems[0].clone()) {
        tokio::spawn(follow(file, node, refusal));
    }
}

/// Ends when the file is applied, or the node stops. An unchanged file is tried again only after an outage: what stood in its
/// way may have been a protection, and lifting that must not apply it.
async fn follow(mut file: Arc<StateFile>, node: Phase, mut refusal: FileRefusal) {
    while file.state.report_refusal(&node, refusal.problems[0].clone()) {
        tokio::time::sleep(LOOK_INTERVAL).await;
        let known = Arc::clone(&file);
        let changed = spawn_blocking(move || known.changed()).await.ok().flatten();
        let may_try = refusal.may_pass || changed.is_some();
        file = changed.map_or(file, Arc::new);
        match try_once(&file, &node, may_try).await {
            Ok(()) => return,
            Err(next) if may_try => {
                if next.problems != refusal.problems {
                    log(&next);
                }
                refusal = next;
            }
            Err(_) => {}
        }
    }
}

fn log(refusal: &FileRefusal) {
    for problem in &refusal.problems {
        tracing::error!(problem, "apply.file is not applied; correct it");
    }
}

async fn try_once(file: &Arc<StateFile>, node: &Phase, may_try: bool) -> Result<(), FileRefusal> {
    let (file, node) = (Arc::clone(file), node.clone());
    let tried = spawn_blocking(move || apply_here(&file, &node, may_try)).await;
    tried.unwrap_or_else(|error| {
        Err(FileRefusal { problems: vec![error.to_string()], may_pass: false, is_overtaken: false })
    })
}

fn apply_here(file: &StateFile, node: &Phase, may_try: bool) -> Result<(), FileRefusal> {
    let applied = match file.state.apply_once(node, may_try) {
        Ok(FileOutcome::Tried(applied)) => applied,
        Ok(FileOutcome::Known) => {
            tracing::info!("apply.file is applied already, and is not applied again");
            return Ok(());
        }
        Ok(FileOutcome::Untried) => {
            return Err(FileRefusal { problems: Vec::new(), may_pass: false, is_overtaken: false });
        }
        Ok(FileOutcome::Overtaken(error)) => {
            let problems = vec![error.to_string()];
            return Err(FileRefusal { problems, may_pass: false, is_overtaken: true });
        }
        Err(error) => {
            return Err(FileRefusal {
                problems: vec![error.to_string()],
                may_pass: true,
                is_overtaken: false,
            });
        }
    };
    for change in &applied.changes {
        let StateChange { action, kind, name, .. } = change;
        tracing::info!(action, kind, name, details = change.for_log(), "apply.file made a change");
    }
    applied.kept.iter().for_each(|kept| tracing::info!("apply.file kept {kept}"));
    if applied.problems.is_empty() {
        tracing::info!("apply.file is applied");
        return Ok(());
    }
    let is_outage = |it: &Error| it.code == Code::Unavailable || it.outcome != Outcome::NotDone;
    Err(FileRefusal {
        problems: applied.problems.iter().map(|it| file.locate(it)).collect(),
        may_pass: applied.problems.iter().all(|it| is_outage(&it.error)),
        is_overtaken: false,
    })
}
