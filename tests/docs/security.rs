//! Both procedures of `docs/security/setup.md` give a cluster the same protection.

use std::fs;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use crate::{
    markdown::Page,
    restart::rolling_restart,
    servers::{NODES, Servers},
};

fn section(heading: &str) -> Page {
    Page::section("docs/security/setup.md", heading)
}

/// Writes the files that the manual expects on each node.
fn provide_files(servers: &Servers) {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "Test CA");
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    for node in NODES {
        let params = CertificateParams::new(["localhost".into(), "127.0.0.1".into()]).unwrap();
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &ca).unwrap();
        let write = |name, text: &str| fs::write(servers.path(node, name), text).unwrap();
        write("etc/server.pem", &(key.serialize_pem() + &certificate.pem()));
        write("etc/admin.password", "admin-secret");
        write("admin.password", "admin-secret");
        write("shop.password", "shop-secret");
        write("client-ca.crt", &ca.pem());
    }
}

/// Runs the commands for a new cluster on node 1, and saves the profile on the other nodes too.
fn create_profile_and_users(servers: &mut Servers) {
    let page = section("## Secure a new cluster");
    let commands = page.code("sh")[0];
    let (profile, _) = commands.split_once("ottla user create").unwrap();
    servers.follow(1, &commands.replace("user create shop", "user create shop <shop.password"));
    servers.follow(2, profile);
    servers.follow(3, profile);
}

fn assert_secured(servers: &Servers) {
    servers.must(1, "topic create orders --if-not-exists");
    for node in NODES {
        // The profile's HTTP address has the scheme https.
        servers.must(node, "cluster status");
        assert_eq!(servers.get(node, "/readyz").0, 400, "plain HTTP");
        let (code, ..) = servers.ottla(node, "topic list --profile local --timeout 200ms");
        assert_eq!(code, 3, "the plaintext listener");
    }
    let shop = "profile create shop -b 127.0.0.1:9093 --user shop --password-file shop.password \
                --set ssl.ca.location=client-ca.crt";
    servers.must(1, shop);
    servers.must(1, "produce orders --file client-ca.crt --profile shop");
    let (code, _, error) = servers.ottla(1, "topic delete orders --profile shop");
    assert!(code == 1 && error.contains("requires DELETE"), "{error}");
}

#[test]
fn a_new_cluster_is_secured() {
    let mut servers = Servers::new();
    provide_files(&servers);
    servers.set_keys(section("## Secure a new cluster").code("toml")[0]);
    NODES.into_iter().for_each(|node| servers.start(node));
    NODES.into_iter().for_each(|node| servers.wait_ready(node));
    create_profile_and_users(&mut servers);
    assert_secured(&servers);
}

mod long {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_running_cluster_is_secured_in_the_same_way() {
        let mut servers = Servers::running();
        provide_files(&servers);
        servers.must(1, "topic create orders");
        let (new, running) =
            (section("## Secure a new cluster"), section("## Secure a running cluster"));
        let (keys, differences) = (new.code("toml")[0], running.code("toml")[0]);

        servers.set_keys(&format!("{differences}{keys}"));
        for node in NODES {
            rolling_restart(&mut servers, &[node]);
            servers.must(node, "produce orders --file client-ca.crt");
        }
        create_profile_and_users(&mut servers);
        servers.set_keys(keys);
        rolling_restart(&mut servers, &NODES);
        assert_secured(&servers);
    }
}
