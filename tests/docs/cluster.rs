//! The config file in `docs/cluster/setup.md` matches `config/cluster.toml` and serves all three
//! nodes.

use std::fs;

use ottla_transport::cert;

use ottla_core::{
    base::NodeId,
    config::{Sources, check_startup},
};
use tempfile::TempDir;

use crate::markdown::{Page, in_repository};

#[test]
fn one_config_file_forms_a_three_node_cluster() {
    let directory = TempDir::new().unwrap();
    let secret_file = directory.path().join("cluster.secret");
    let secret = cert::new_secret(None, Some(&secret_file)).unwrap();
    let load = |text: &str, id: u32| {
        let text = text.replace("/etc/ottla/cluster.secret", secret_file.to_str().unwrap());
        let file = directory.path().join("ottla.toml");
        fs::write(&file, format!("node.id = {id}\n{text}")).unwrap();
        let sources = Sources { file: Some(file), ..Sources::default() };
        sources.load().unwrap_or_else(|error| panic!("{error}\n{text}")).config
    };
    let page = Page::read(&in_repository("docs/cluster/setup.md"));
    let documented = page.code("toml").into_iter().next().unwrap();
    let example = fs::read_to_string(in_repository("config/cluster.toml")).unwrap();

    for id in 1..=3 {
        let config = load(documented, id);
        assert_eq!(config.settings, load(&example, id).settings);
        assert_eq!(check_startup(&config), []);
        assert!(config.warnings.is_empty(), "unused keys: {:?}", config.warnings);
        assert_eq!(config.seeds.len(), 3);
        assert_eq!(config.bootstrap_voters(), [1, 2, 3].map(NodeId).into());
        assert_eq!(config.cluster_secrets().unwrap().fingerprints(), [secret.fingerprint()]);
    }
}
