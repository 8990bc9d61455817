//! The config files in `docs/cluster.md` load and describe one three-node cluster.

use ottla::config::NodeConfig;

use crate::markdown::{Page, in_repository};

#[test]
fn the_config_files_form_a_three_node_cluster() {
    let page = Page::read(&in_repository("docs/cluster.md"));
    let mut configs = Vec::new();
    for text in page.code("toml") {
        configs.push(NodeConfig::from_toml(text).unwrap_or_else(|error| panic!("{error}\n{text}")));
    }

    let ids: Vec<_> = configs.iter().map(|config| config.node_id.to_string()).collect();
    assert_eq!(ids, ["1", "2", "3"]);
    let addresses: Vec<_> =
        configs.iter().map(|config| config.cluster_advertised_listener.clone()).collect();
    for config in &configs {
        let id = config.node_id;
        assert_eq!(config.seeds, addresses, "the seeds of node {id} must list every node");
        assert!(config.cluster_tls.is_some(), "node {id} has no certificate");
        assert!(config.warnings.is_empty(), "node {id} sets unused keys: {:?}", config.warnings);
        assert_eq!(config.advertised_listeners[0].host, config.cluster_advertised_listener.host);
    }
}
