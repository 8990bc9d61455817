//! `ottla dev --secure`.

use std::{fs, os::unix::fs::PermissionsExt as _};

use super::commands::User;
use crate::{
    common::eventually,
    quorum::operator_commands::process::{Cluster, Ports, current_binary},
};

fn start(user: &User, nodes: u16) -> Cluster {
    let ports = Ports::reserve();
    let Ports { kafka, cluster, http, .. } = ports;
    let arguments = format!(
        "dev --secure --nodes {nodes} --dir . --kafka-port {kafka} --cluster-port {cluster} \
         --http-port {http}"
    );
    let mut cluster = Cluster::spawn(&current_binary(), user.0.path(), &arguments, ports);
    cluster.wait_until_ready();
    cluster
}

/// Starts a cluster twice, and uses it immediately after each start.
async fn the_generated_settings_work(nodes: u16) {
    let user = User::new();
    let secrets =
        || ["admin.password", "tls/ca.crt"].map(|name| fs::read(user.path(name)).unwrap());
    let cluster = start(&user, nodes);
    let (first, kafka, http) = (secrets(), cluster.ports().kafka, cluster.ports().http);
    user.expect("topic create orders --command-config client.properties", 0, "").await;
    user.expect("quorum describe --command-config client.properties", 0, "leader").await;
    user.expect(&format!("topic list -b 127.0.0.1:{kafka}"), 1, "requires TLS").await;
    user.expect(&format!("cluster status -H 127.0.0.1:{http}"), 1, "https://").await;
    fs::write(user.path("anonymous"), "ssl.ca.location=tls/ca.crt").unwrap();
    let anonymous =
        format!("cluster status -H https://localhost:{http} --command-config anonymous");
    user.expect(&anonymous, 1, "authentication at").await;
    for name in ["admin.password", "client.properties", "kcat.conf", "tls/server.pem"] {
        assert_eq!(fs::metadata(user.path(name)).unwrap().permissions().mode() & 0o777, 0o600);
    }
    drop(cluster);
    let password = String::from_utf8_lossy(first[0].trim_ascii());
    for name in ["stdout", "stderr.log"] {
        assert!(!fs::read_to_string(user.path(name)).unwrap().contains(&*password));
    }

    let _cluster = start(&user, nodes);
    assert_eq!(secrets(), first);
    user.expect("topic list --command-config kcat.conf", 0, "orders").await;
}

#[tokio::test]
async fn one_secured_node_keeps_its_credentials() {
    the_generated_settings_work(1).await;
}

#[tokio::test]
async fn the_advice_for_a_profile_without_a_service_url_works() {
    let user = User::new();
    let cluster = start(&user, 1);
    let stdout = || fs::read_to_string(user.path("stdout")).unwrap();
    let url = eventually("the registry's URL", || {
        stdout().lines().find_map(|line| Some(line.strip_prefix("schema registry: ")?.to_owned()))
    });
    let url = url.await;
    let create = format!(
        "profile create prod --use -b 127.0.0.1:{} --user admin --password-file admin.password \
         --set ssl.ca.location=tls/ca.crt",
        cluster.ports().kafka
    );
    user.expect(&create, 0, "created").await;
    user.expect("connect list", 2, "pass --profile prod --url URL").await;
    user.expect("sql -e SHOW;", 2, "--set ottla.sql.url=URL").await;
    user.expect("cluster bootstrap --voters 1", 2, "pass --profile prod --http HOST:PORT").await;
    user.expect(&format!("schema list --registry {url}"), 1, "pass --profile prod").await;
    user.expect(&format!("topic list -b 127.0.0.1:{}", cluster.ports().kafka), 1, "--profile prod")
        .await;

    fs::write(user.path("order.avsc"), r#""string""#).unwrap();
    let register = "schema register orders-value order.avsc";
    let advice = user.error_of(register).await.replace("URL", &url).replace('\'', "");
    let (_, advice) = advice.trim_end().split_once("next: pass ").unwrap();
    let (options, save) = advice.split_once(", or save it with: ottla ").unwrap();
    user.expect(&format!("{register} {options}"), 0, "").await;
    user.expect(save, 0, "created").await;
    user.expect("schema list", 0, "orders-value").await;

    drop(cluster);
    user.expect("topic list --timeout 1s", 3, "come from the default profile prod").await;
}

mod long {
    #[tokio::test]
    #[ignore = "slow"]
    async fn three_secured_nodes_keep_their_credentials() {
        super::the_generated_settings_work(3).await;
    }
}
