//! Which client causes the load?

use serde_json::json;
use thetis_e2e::console;
use thetis_e2e::driver::Driver;
use thetis_e2e::wait::eventually;

use crate::api::clients::top;
use crate::api::topics::fill;
use crate::cluster::three;

#[test]
#[ignore = "ci: browser"]
fn the_client_with_the_most_requests_is_named() {
    let nodes = three();
    nodes.await_balance();
    nodes[0].api().ok("POST", "/topics", Some(&json!({"name": "orders", "partitions": 3})));
    // A quiet client beside it.
    fill(&nodes[0], "orders", 0, 20);
    let mut hammer =
        Driver::python("hammer.py", &[nodes[0].bootstrap(), "orders", "unbatched-billing"]);
    hammer.await_word("sending");

    // On a slow machine, this test's own HTTP requests could be more.
    eventually("it is the first row", || {
        let shown = top(nodes[2].admin(), &["clients", "--search=kafka"]);
        shown.lines().nth(1)?.starts_with("unbatched-billing ").then_some(())
    });
    eventually("its connections to several nodes make one row", || {
        let page = nodes[1].api().get("/clients?search=billing");
        (page["items"][0]["nodes"].as_array()?.len() > 1).then_some(())
    });
    console::shows(nodes[1].admin(), None, "#/clients", &["unbatched-billing"]);
    hammer.kill();
}
