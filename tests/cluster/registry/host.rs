//! What a node offers to a service: connections to every broker, and calls to other nodes.

use std::{io, sync::Arc};

use bytes::Bytes;
use futures::future::BoxFuture;
use kafka_protocol::messages::{
    MetadataRequest, TopicName, metadata_request::MetadataRequestTopic,
};
use ottla_client::WireError;
use ottla_core::{
    base::NodeId,
    http::Caller,
    security::CallerIdentity,
    service::{Actor, Duplex, Host, HostError, Service, ServiceName},
};
use tokio::time::Instant;

use super::security::SECURED;
use crate::common::{LONG, TestCluster, TestNode, call};

/// Responds to a call with its request.
struct Echo(Arc<dyn Host>);

impl Service for Echo {
    fn handle_call(&self, request: Bytes) -> BoxFuture<'_, Bytes> {
        Box::pin(async { request })
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

pub(crate) fn host_of(node: &TestNode) -> Arc<dyn Host> {
    Arc::clone(&node.node.start_service(ServiceName::Registry, |host| Arc::new(Echo(host))).0)
}

fn alice_at(address: &str) -> Actor {
    Actor::Caller(Caller {
        identity: CallerIdentity::user("alice"),
        address: address.parse().unwrap(),
    })
}

async fn connect(host: &dyn Host, actor: &Actor, to: &TestNode) -> io::Result<Box<dyn Duplex>> {
    // Afterwards the host knows every registered broker.
    host.state_topic_leader(Instant::now() + LONG).await.unwrap();
    host.connect(actor, "127.0.0.1", to.address.port()).await
}

async fn may_describe(connection: &mut Box<dyn Duplex>, topic: &'static str) -> bool {
    let topic = MetadataRequestTopic::default().with_name(Some(TopicName(topic.into())));
    let request = MetadataRequest::default()
        .with_topics(Some(vec![topic]))
        .with_allow_auto_topic_creation(false);
    let response = call(connection, &request, 9).await;
    response.topics[0].error_code != WireError::TopicAuthorizationFailed.code()
}

#[tokio::test]
async fn connections_have_the_rights_of_their_actor_on_every_broker() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.three(&SECURED).await;
    let (local, remote) = (&nodes[0], &nodes[2]);
    let host = host_of(local);
    let grant = "acl add alice --topic orders --operation read --host 192.0.2.1";
    local.command(grant).await.assert(0, "");
    // The third node runs no service, and only needs to know the ACL.
    let context = remote.node.context();
    context.follows(context.quorum.read_index().await.unwrap()).await;

    for broker in [local, remote] {
        for (actor, expected) in [
            (Actor::Service, [false, true]),
            (alice_at("192.0.2.1:1"), [true, false]),
            (alice_at("192.0.2.2:1"), [false, false]),
        ] {
            let mut connection = connect(&*host, &actor, broker).await.unwrap();
            let orders = may_describe(&mut connection, "orders").await;
            assert_eq!(
                [orders, may_describe(&mut connection, "_schemas").await],
                expected,
                "{actor:?}"
            );
        }
    }

    // Callers that use up their connections displace neither the service nor its calls.
    let (alice, port) = (alice_at("192.0.2.1:1"), remote.address.port());
    let mut open = Vec::new();
    let error = loop {
        match host.connect(&alice, "127.0.0.1", port).await {
            Ok(connection) => open.push(connection),
            Err(error) => break error,
        }
    };
    assert_eq!(open.len(), 896, "{error}");
    assert!(may_describe(open.last_mut().unwrap(), "orders").await);
    let mut own = connect(&*host, &Actor::Service, remote).await.unwrap();
    assert!(may_describe(&mut own, "_schemas").await);
    let request = Bytes::from(vec![7; 2 << 20]);
    let call = || host.call(NodeId(3), request.clone(), Instant::now() + LONG);
    assert_eq!(call().await, Err(HostError::NotServed(NodeId(3))));
    host_of(remote);
    assert!(call().await.unwrap() == request);
}
