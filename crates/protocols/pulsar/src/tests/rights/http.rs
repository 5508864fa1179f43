//! Every route of the admin and WebSocket APIs against its row in the table of rights.

use axum::http::Request;
use thetis_access::rights::Instead;
use thetis_catalog::config::PARTITIONED;
use thetis_catalog::{Format, TopicSpec};

use super::*;
use crate::http::rights::{ROUTES, Route};
use crate::login::{Identity, NEVER};

impl Cluster {
    /// Status and body of the response to an authenticated user.
    pub(crate) async fn request(
        &self,
        user: &str,
        original: Option<&str>,
        method: &str,
        path: &str,
    ) -> (u16, String) {
        let identity =
            Identity { user: user.into(), host: "127.0.0.1".into(), ..Identity::default() };
        let client =
            crate::websocket::Client { front: self.fronts[0].clone(), identity, expires: NEVER };
        let mut request = Request::builder().method(method).uri(path);
        if let Some(original) = original {
            request = request.header("X-Original-Principal", original);
        }
        let response = crate::http::respond(client, request.body(Bytes::new()).unwrap()).await;
        let status = response.status().as_u16();
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
        (status, String::from_utf8_lossy(&body).into_owned())
    }
}

fn path_of(route: &Route) -> String {
    let parts = route.parts.iter().map(|part| match *part {
        "{domain}" => "persistent",
        "{tenant}" => "public",
        "{namespace}" => "default",
        "{topic}" => "t",
        "{name...}" => "persistent/public/default/t",
        "{policy...}" => "retention",
        name if name.starts_with('{') => "1",
        word => word,
    });
    parts.flat_map(|part| ["/", part]).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_needs_the_right_of_its_row_and_no_other() {
    let cluster = Cluster::guarded().await;
    let configs = [(PARTITIONED.to_owned(), "true".to_owned())].into();
    let partitioned =
        TopicSpec { name: "u".into(), partitions: 1, format: Format::Pulsar, configs };
    cluster.fronts[0].catalog.create_here(partitioned).unwrap();
    for route in ROUTES.iter() {
        let (row, path) = (route.row, path_of(route));
        let (entitled, almost) = (format!("{:?}", row.needs), format!("all but {:?}", row.needs));
        cluster.allow(&entitled, row.needs, &[]);
        cluster.allow(&almost, &EVERYTHING, row.needs);
        for method in &route.methods {
            // An earlier request may have deleted it.
            cluster.partition(0);
            let (status, hidden) = cluster.request(&almost, None, method, &path).await;
            let needs_right = !row.needs.is_empty() && row.effect != Effect::Lists;
            assert_eq!(status == 403, needs_right, "{method} {path}: {hidden}");
            let (status, body) = cluster.request(&entitled, None, method, &path).await;
            let has_handler = !body.contains("no such page") && !body.contains("the paths are");
            assert!(status != 403 && has_handler, "{method} {path}: {body}");
            if row.effect == Effect::Lists && row.instead.is_none() {
                assert!(hidden == "[]" && body != "[]", "{path}: {hidden} {body}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_administrator_of_a_tenant_has_no_right_beyond_it() {
    let cluster = Cluster::guarded().await;
    for tenant in ["public", "other"] {
        let all = rule(tenant, Permission::Allow, EVERYTHING[0]);
        let rule = Rule { pattern: Pattern::Prefixed, name: format!("{tenant}/"), ..all };
        cluster.fronts[0].settings.access.change(vec![Change::AddRule(rule)]).unwrap();
    }
    let of_cluster = |route: &&Route| route.row.needs.iter().any(|it| it.1 == Resource::Cluster);
    for route in ROUTES.iter().filter(of_cluster) {
        let (method, path) = (route.methods[0], path_of(route));
        assert_eq!(cluster.request("other", None, method, &path).await.0, 403, "{path}");
        let is_its = route.row.instead == Some(Instead::TenantAdministrator);
        assert_eq!(cluster.request("public", None, method, &path).await.0 != 403, is_its, "{path}");
    }
}

/// The path of a policy of namespaces is also that of a permission on a topic for a role of this name.
#[tokio::test(flavor = "multi_thread")]
async fn no_right_on_a_topic_grants_permissions() {
    let cluster = Cluster::guarded().await;
    cluster.allow("alice", &EVERYTHING[..1], &[]);
    for (rest, expected) in [("subscription", 403), ("dispatchRate", 403), ("subscription/s", 404)]
    {
        let path = format!("/admin/v2/persistent/public/default/t/permissions/{rest}");
        assert_eq!(cluster.request("alice", None, "POST", &path).await.0, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unload_moves_a_topic_for_those_who_may_alter_the_cluster() {
    let cluster = Cluster::guarded().await;
    cluster.allow("owner", &[Right(Operation::All, Resource::Topic)], &[]);
    cluster.allow("operator", &EVERYTHING, &[]);
    let (host, port) = cluster.fronts[1].settings.advertised.clone().unwrap();
    let topic = "/admin/v2/persistent/public/default/t/unload?destinationBroker";
    let bundle =
        "/admin/v2/namespaces/public/default/0x00000000_0xffffffff/unload?destinationBroker";
    let asked = "/lookup/v2/topic/persistent/public/default/t/bundle";
    let (status, body) = cluster.request("owner", None, "GET", asked).await;
    assert!(status == 200 && body.contains("0x00000000_0xffffffff"), "{body}");
    assert_ne!(cluster.request("stranger", None, "GET", asked).await.0, 200);
    let stream = cluster.partition(0).stream.clone();
    for (user, path, status) in [
        ("owner", format!("{topic}={host}:{port}"), 403),
        ("operator", format!("{topic}=nowhere:1"), 412),
        ("operator", format!("{bundle}={host}:{port}"), 204),
    ] {
        let (got, body) = cluster.request(user, None, "PUT", &path).await;
        assert_eq!((got, stream.has_left()), (status, status == 204), "{body}");
    }
    assert_eq!(cluster.partition(1).stream.id(), stream.id());
}
