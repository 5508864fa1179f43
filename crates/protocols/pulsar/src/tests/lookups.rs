//! Where clients are sent.

use thetis_catalog::View;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lookup_names_the_node_that_will_serve_a_new_topic() {
    let cluster = Cluster::new().await;
    let mut named = [0, 0];
    for number in 0..12 {
        let topic = format!("t{number}");
        let mut urls = Vec::new();
        for node in 0..2 {
            let response = cluster.client(node).await.ask(look_up(&topic)).await;
            let Command::LookupTopicResponse(response) = response else { panic!("no lookup") };
            urls.push(response.broker_service_url);
        }
        assert_eq!(urls[0], urls[1]);
        assert!(
            cluster.fronts[0].topics.get(&name(&topic)).unwrap().is_none(),
            "a lookup creates nothing"
        );
        let node =
            cluster.fronts.iter().position(|it| it.settings.service_urls().0 == urls[0]).unwrap();
        named[node] += 1;
        let response = cluster.client(node).await.ask(subscribe(&topic)).await;
        assert!(matches!(response, Command::Success(_)), "{:?}", error_of(&response));
    }
    assert!(!named.contains(&0), "new topics are spread");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_at_the_wrong_node_is_refused_and_closed() {
    let cluster = Cluster::new().await;
    cluster.partition(0);
    let mut client = cluster.client(1).await;
    assert_eq!(error_of(&client.ask(subscribe("t")).await), Some(ServerError::ServiceNotReady));
    assert!(matches!(client.receive().await, Command::CloseConsumer(wire::Close { id: 7, .. })));
}

/// These nodes cannot call each other, so to node 1 the leader looks dead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lookup_waits_for_the_next_leader_and_holds_up_no_other_request() {
    let mut cluster = Cluster::new().await;
    cluster.partition(0);
    let mut client = cluster.client(1).await;
    client.socket.write_all(&look_up("t").frame(0)).await.unwrap();
    assert!(matches!(client.ask(Command::Ping(wire::Nothing {})).await, Command::Pong(_)));
    cluster.shards.serve(0, 1);
    let Command::LookupTopicResponse(response) = client.receive().await else {
        panic!("no lookup")
    };
    assert_eq!(response.broker_service_url, cluster.fronts[1].settings.service_urls().0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lookup_names_a_leader_that_this_node_cannot_reach_in_the_end() {
    let cluster = Cluster::new().await;
    cluster.partition(0);
    let response = cluster.client(1).await.ask(look_up("t")).await;
    let Command::LookupTopicResponse(response) = response else { panic!("no lookup") };
    assert_eq!(response.broker_service_url, cluster.fronts[0].settings.service_urls().0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_knows_no_leader_redirects_once() {
    let mut cluster = Cluster::new().await;
    cluster.partition(0);
    let stale = View::clone(&cluster.fronts[0].catalog.view()).abandoned_by(0).unwrap();
    cluster.shards.serve(0, 1);
    cluster.fronts[0].catalog.set_view(stale);
    let mut client = cluster.client(0).await;
    let mut found = Vec::new();
    for authoritative in [None, Some(true)] {
        let lookup = wire::LookupTopic { topic: "t".into(), authoritative, ..Default::default() };
        let Command::LookupTopicResponse(it) = client.ask(Command::LookupTopic(lookup)).await
        else {
            panic!("no lookup")
        };
        found.push((it.response, it.broker_service_url));
    }
    assert_eq!(found, [(Some(0), cluster.fronts[1].settings.service_urls().0), (Some(2), None)]);
    let place = cluster.fronts[0].topics.place_of(&name("t")).unwrap();
    let over_http = crate::lookup::urls_or_guess(&cluster.fronts[0], &name("t"), place.as_ref());
    assert_eq!(over_http.unwrap(), cluster.fronts[1].settings.service_urls());
}
