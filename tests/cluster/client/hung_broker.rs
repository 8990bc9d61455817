//! A client whose first address accepts connections, but never responds.

use std::{sync::Arc, time::Duration};

use ottla_client::{Client, ClientConfig, Lane, Target, TcpConnect};
use ottla_core::protocol::messages::MetadataRequest;
use tokio::{net::TcpListener, time::timeout};

use crate::common::{LONG, Machine, TestCluster};

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_bootstrap_address_holds_up_no_request() {
    let node = TestCluster::standalone(&Machine::default(), &[]).await;
    // The kernel completes the connections of a listener that never accepts, as of a paused node.
    let hung = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let config = ClientConfig {
        bootstrap: vec![hung.local_addr().unwrap().to_string(), node.address.to_string()],
        request_timeout: Duration::from_secs(86_400),
        ..ClientConfig::default()
    };
    let client = Client::new(config, Arc::new(TcpConnect)).unwrap();
    let request = MetadataRequest::default();
    for lane in [Lane::GENERAL, client.lane()] {
        let response = timeout(LONG, client.call(Target::Any, lane, &request)).await;
        assert_eq!(
            response.expect("the client waits for the hung address").unwrap().brokers.len(),
            1
        );
    }
    node.stop().await;
}
