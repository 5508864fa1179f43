//! Which client is hammering us?

use serde_json::json;
use thetis_e2e::api::Api;
use thetis_e2e::driver::Driver;
use thetis_e2e::wire::requests::eventually;
use thetis_e2e::{console, reproduce};

use crate::api::clients::top;
use crate::api::topics::fill;
use crate::cluster::{await_balance, three};

#[test]
#[ignore = "ci: browser"]
fn the_client_with_the_most_requests_is_named() {
    const TEST: &str = "api::questions::hammering::the_client_with_the_most_requests_is_named";
    reproduce(TEST);
    let Some((nodes, admins)) = three(TEST) else { return };
    await_balance(&admins);
    Api::new(&admins[0]).ok("POST", "/topics", Some(&json!({"name": "orders", "partitions": 3})));
    // A quiet client beside it.
    fill(&nodes[0], "orders", 0, 20);
    let mut hammer =
        Driver::python("hammer.py", &[nodes[0].bootstrap(), "orders", "unbatched-billing"]);
    hammer.await_word("sending");

    // On a slow machine, this test's own HTTP requests could be more.
    eventually("it is the first row", || {
        let shown = top(&admins[2], &["clients", "--search=kafka"]);
        shown.lines().nth(1)?.starts_with("unbatched-billing ").then_some(())
    });
    eventually("its connections to several nodes make one row", || {
        let page = Api::new(&admins[1]).get("/clients?search=billing");
        (page["items"][0]["nodes"].as_array()?.len() > 1).then_some(())
    });
    console::shows(&admins[1], None, "#/clients", &["unbatched-billing"]);
    hammer.kill();
}
