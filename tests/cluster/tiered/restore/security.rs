//! A secured cluster is not restored as an open one.

use super::*;

const AUTHORIZER: &str = "super.users=User:ANONYMOUS\n\
    authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";

/// The cluster has no ACL and no user, so only its backup's record shows that it was secured.
#[tokio::test]
async fn neither_the_restore_nor_the_restored_node_accepts_a_file_without_the_authorizer() {
    const NEEDS_KEY: &str = "authorizer.class.name is not set, but the cluster's former brokers";
    let mut site = Site::new().await;
    site.configure(1, &format!("{AUTHORIZER}\nottla.bootstrap.voters=1"));
    let (mut former, _) = site.start(1).await;
    site.configure(7, "");
    let restore = "cluster restore -c 7.properties";
    let warns = |report: &Value| report["warnings"].to_string().contains(NEEDS_KEY);
    site.until(&format!("{restore} --dry-run"), warns).await;
    former.kill().await.unwrap();
    let claim = fs::read(site.path().join("bucket/cluster.json")).unwrap();
    site.fails(restore, NEEDS_KEY).await;
    assert_eq!(fs::read(site.path().join("bucket/cluster.json")).unwrap(), claim);

    site.configure(7, AUTHORIZER);
    site.force(7).await;
    for lines in ["", "authorizer.class.name="] {
        site.configure(7, lines);
        site.fails("server 7.properties", NEEDS_KEY).await;
    }
    site.configure(7, "authorizer.class.name=none");
    let _restored = site.start(7).await;
    site.ok("topic list").await;
}
