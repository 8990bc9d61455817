//! The S3 server of a live tiered run, which the nodes reach through a proxy.

use std::{env, io, net::SocketAddr, process};

use ottla_tiering::bucket;

use ottla_core::{
    base::{Clock as _, SystemClock},
    config::{NodeConfig, RemoteStoreConfig},
};

use crate::{
    network::StoreProxy,
    nodes::Nodes,
    store::{Client, Store},
};

/// Starts the proxy, and configures the nodes for a new prefix in the server's bucket `test`.
pub(super) async fn attach(nodes: &mut Nodes, seed: u64) -> io::Result<Store> {
    let variable = |name| {
        env::var(name).map_err(|_| {
            io::Error::other(format!(
                "the tiered workload needs an S3 server, and {name} is not set; run \
                 `scripts/chaos --workload tiered`, which starts one"
            ))
        })
    };
    let endpoint = variable("OTTLA_TEST_S3")?;
    let server = endpoint.strip_prefix("http://").and_then(|address| address.parse().ok());
    let server: SocketAddr = server
        .ok_or_else(|| io::Error::other("OTTLA_TEST_S3 must have the form http://IP:PORT"))?;
    let (key, secret) = (variable("OTTLA_TEST_S3_KEY")?, variable("OTTLA_TEST_S3_SECRET")?);
    let prefix = format!("chaos-{}-{}", SystemClock.wall_ms(), process::id());
    let settings = |address: SocketAddr| {
        [
            ("ottla.remote.url", format!("s3://test/{prefix}?endpoint=http://{address}")),
            ("ottla.remote.access.key.id", key.clone()),
            ("ottla.remote.access.key", secret.clone()),
        ]
    };
    let proxy = StoreProxy::start(server, seed).await?;
    settings(proxy.address).iter().for_each(|(name, value)| nodes.set(name, value));

    let required = [("node.id", "1".to_owned()), ("log.dirs", "unused".to_owned())];
    let direct = settings(server).into_iter().chain(required);
    let direct = direct.map(|(name, value)| (name.to_owned(), value)).collect();
    let config = NodeConfig::from_settings(direct).map_err(io::Error::other)?;
    let store = bucket::Store::from_config(&RemoteStoreConfig::resolve(config.layers(&(), &())));
    let bucket = store.and_then(|store| store.expect("the URL is set").open());
    let client: Client = Box::new(move |conditions| proxy.set(conditions));
    Ok(Store::new(bucket.map_err(io::Error::other)?, [client]))
}
