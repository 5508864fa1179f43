//! Changes of a broker's settings.

use thetis_types::Profile;

use crate::tests::storage::Node;
use crate::tests::transactions::ask;
use crate::wire::*;

/// The type of the resource.
const BROKER: i8 = 4;

/// Operations on a setting.
const SET: i8 = 0;
const DELETE: i8 = 1;

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_keeps_tuning_and_refuses_what_clients_would_notice() {
    let node = Node::new(Profile::WalOnly);
    for (name, config_operation, value, expected, shown) in [
        ("log.flush.interval.messages", SET, Some("7"), ErrorCode::None, "7"),
        ("num.io.threads", SET, Some("9"), ErrorCode::None, "9"),
        ("num.io.threads", SET, Some("0"), ErrorCode::InvalidRequest, "9"),
        ("num.io.threads", DELETE, None, ErrorCode::None, "8"),
        ("log.cleanup.policy", SET, Some("compact"), ErrorCode::InvalidRequest, "delete"),
        ("log.cleanup.policy", DELETE, None, ErrorCode::None, "delete"),
    ] {
        let name = name.to_owned();
        let asked = DescribeConfigsResource {
            resource_type: BROKER,
            resource_name: "1".to_owned(),
            configuration_keys: Some(vec![name.clone()]),
        };
        let value = value.map(str::to_owned);
        let resource = AlterConfigsResource {
            resource_type: BROKER,
            resource_name: "1".to_owned(),
            configs: vec![AlterableConfig { name, config_operation, value }],
        };
        let request =
            IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
        let altered = ask(&node.broker, 1, request).await;
        assert_eq!(altered.responses[0].error_code, expected);
        let request = DescribeConfigsRequest { resources: vec![asked], ..Default::default() };
        let described = ask(&node.broker, 4, request).await;
        assert_eq!(described.results[0].configs[0].value.as_deref(), Some(shown));
    }
}
