//! The routes. Each asks the node and shapes the answer; what may block runs on a thread for that.

use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Serialize;
use thetis_types::Fault;

use crate::exposition::{self, Format};
use crate::{Node, NodeAct, NodeNumber, RecordName, TopicName, Unexplained};

/// The answer of `/health`.
#[derive(Serialize)]
struct Health {
    status: &'static str,
    faults: Vec<String>,
}

pub(crate) fn router(node: Arc<dyn Node>) -> Router {
    Router::new()
        .route("/health", get(health))
        .route("/metrics", get(metrics))
        .route("/explain", get(explain))
        .route("/space", get(space))
        .route("/reclaim", post(reclaim))
        .route("/cost", get(cost))
        .route("/cluster", get(cluster))
        .route("/cluster/balance", post(balance))
        .route("/cluster/add", post(|node, named| act(NodeAct::Add, node, named)))
        .route("/cluster/drain", post(|node, named| act(NodeAct::Drain, node, named)))
        .route("/cluster/resume", post(|node, named| act(NodeAct::Resume, node, named)))
        .route("/cluster/remove", post(|node, named| act(NodeAct::Remove, node, named)))
        .fallback(nothing)
        .with_state(node)
}

async fn health(State(node): State<Arc<dyn Node>>) -> Response {
    let faults = match asked(move || node.faults()).await {
        Ok(faults) => faults,
        Err(failed) => return failed,
    };
    let (status, word) = verdict(&faults);
    let faults = faults.into_iter().map(|fault| fault.what).collect();
    (status, Json(Health { status: word, faults })).into_response()
}

/// Whoever restarts a node that does not do its work is to leave alone one that a restart would not help.
fn verdict(faults: &[Fault]) -> (StatusCode, &'static str) {
    match faults.iter().all(|fault| fault.passes) {
        true if faults.is_empty() => (StatusCode::OK, "ok"),
        true => (StatusCode::OK, "degraded"),
        false => (StatusCode::SERVICE_UNAVAILABLE, "failing"),
    }
}

async fn metrics(State(node): State<Arc<dyn Node>>, headers: HeaderMap) -> Response {
    let types = headers.get(header::ACCEPT).and_then(|types| types.to_str().ok());
    let format = Format::accepted(types);
    match asked(move || exposition::text(format, node.samples(), node.lags())).await {
        Ok(Ok(text)) => ([(header::CONTENT_TYPE, format.content_type())], text).into_response(),
        Ok(Err(error)) => fault(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
        Err(failed) => failed,
    }
}

async fn explain(
    State(node): State<Arc<dyn Node>>,
    uri: Uri,
    record: Result<Query<RecordName>, QueryRejection>,
) -> Response {
    let Ok(Query(record)) = record else {
        let why = "name a record: /explain?topic=NAME&partition=NUMBER&offset=NUMBER";
        return fault(StatusCode::BAD_REQUEST, why);
    };
    match asked(move || node.explain(&record)).await {
        Ok(Err(Unexplained::Elsewhere(address))) => {
            let query = uri.query().unwrap_or_default();
            Redirect::temporary(&format!("http://{address}/explain?{query}")).into_response()
        }
        other => shaped(other),
    }
}

async fn space(State(node): State<Arc<dyn Node>>) -> Response {
    told(move || node.space()).await
}

async fn reclaim(State(node): State<Arc<dyn Node>>) -> Response {
    told(move || node.reclaim()).await
}

async fn cost(
    State(node): State<Arc<dyn Node>>,
    topic: Result<Query<TopicName>, QueryRejection>,
) -> Response {
    let Ok(Query(topic)) = topic else {
        return fault(StatusCode::BAD_REQUEST, "name a topic: /cost?topic=NAME");
    };
    told(move || node.cost(&topic)).await
}

async fn cluster(State(node): State<Arc<dyn Node>>) -> Response {
    told(move || Ok(node.cluster())).await
}

async fn balance(State(node): State<Arc<dyn Node>>) -> Response {
    told(move || node.balance()).await
}

async fn act(
    act: NodeAct,
    State(node): State<Arc<dyn Node>>,
    named: Result<Query<NodeNumber>, QueryRejection>,
) -> Response {
    let Ok(Query(named)) = named else {
        return fault(StatusCode::BAD_REQUEST, "name a node: add ?node=NUMBER to the path");
    };
    told(move || node.act(act, named)).await
}

/// The answer to a question that may have none.
async fn told<T: Serialize + Send + 'static>(
    ask: impl FnOnce() -> Result<T, Unexplained> + Send + 'static,
) -> Response {
    shaped(asked(ask).await)
}

fn shaped(answer: Result<Result<impl Serialize, Unexplained>, Response>) -> Response {
    match answer {
        Ok(Ok(found)) => Json(found).into_response(),
        Ok(Err(Unexplained::Unknown(why))) => fault(StatusCode::NOT_FOUND, &why),
        Ok(Err(Unexplained::Failed(why))) => fault(StatusCode::SERVICE_UNAVAILABLE, &why),
        Ok(Err(Unexplained::Elsewhere(address))) => {
            fault(StatusCode::MISDIRECTED_REQUEST, &format!("ask the node at {address}"))
        }
        Err(failed) => failed,
    }
}

async fn nothing() -> Response {
    fault(
        StatusCode::NOT_FOUND,
        "there is no such page; see /health, /metrics, /explain, /space, /cost and /cluster",
    )
}

/// What `ask` says, asked on a thread that may block.
pub(crate) async fn asked<T: Send + 'static>(
    ask: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Response> {
    tokio::task::spawn_blocking(ask).await.map_err(|error| {
        tracing::error!(%error, "a request of an operator ended badly");
        fault(StatusCode::INTERNAL_SERVER_ERROR, "the request ended badly; see the log")
    })
}

pub(crate) fn fault(status: StatusCode, why: &str) -> Response {
    (status, Json(serde_json::json!({ "error": why }))).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_does_not_pass_is_a_failure() {
        let fault = |passes| Fault { what: "a store".to_owned(), passes };
        assert_eq!(verdict(&[]), (StatusCode::OK, "ok"));
        assert_eq!(verdict(&[fault(true)]), (StatusCode::OK, "degraded"));
        let failing = (StatusCode::SERVICE_UNAVAILABLE, "failing");
        assert_eq!(verdict(&[fault(true), fault(false)]), failing);
    }
}
