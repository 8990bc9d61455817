//! A client for which one broker accepts connections, but never responds.

use std::{io, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use ottla_client::{Client, ClientConfig, Connect, Lane, Stream, Target, TcpConnect};
use ottla_core::protocol::messages::MetadataRequest;
use tokio::{net::TcpListener, sync::Notify, time::timeout};

use crate::common::{LONG, Machine, TestCluster, eventually};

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

/// Redirects the connections for one port to a listener that never accepts.
#[derive(Debug)]
struct Redirect {
    port: u16,
    hung: TcpListener,
    used: Notify,
}

impl Connect for Redirect {
    fn connect<'a>(
        &'a self,
        host: &'a str,
        port: u16,
    ) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        if port != self.port {
            return TcpConnect.connect(host, port);
        }
        self.used.notify_one();
        TcpConnect.connect(host, self.hung.local_addr().unwrap().port())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listing_waits_for_a_hung_broker_only_until_it_is_fenced() {
    let mut nodes = TestCluster::new(3).three(&[]).await;
    let has_all = || {
        let image = nodes[0].node.context().image();
        (image.brokers().filter(|broker| broker.is_active()).count() == 3).then_some(())
    };
    eventually("three brokers are active", has_all).await;
    let hung = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let redirect = Arc::new(Redirect { port: nodes[2].address.port(), hung, used: Notify::new() });
    let config = ClientConfig {
        bootstrap: vec![nodes[0].address.to_string()],
        request_timeout: Duration::from_secs(86_400),
        operation_timeout: LONG,
        ..ClientConfig::default()
    };
    let client = Client::new(config, redirect.clone()).unwrap();
    let fence = async {
        redirect.used.notified().await;
        nodes.remove(2).stop().await;
    };
    let (listed, ()) = tokio::join!(timeout(LONG, client.list_available_groups()), fence);
    assert!(listed.expect("the client waits for the hung broker").unwrap().groups.is_empty());
}
