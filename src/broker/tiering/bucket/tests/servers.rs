//! Tests against real servers, which `scripts/test` starts.

use std::env;

use super::*;

fn unique() -> String {
    format!("t{}", uuid::Uuid::new_v4().simple())
}

/// `url` makes the URL of a bucket's name and a prefix. The last of `keys` is the secret.
async fn check(url: impl Fn(&str, &str) -> String, keys: &[(&str, &str)]) {
    let prefix = format!("{}/a=b", unique());
    let neighbour = open(&url("test", &format!("{prefix}2")), keys);
    neighbour.put("kept", body("x"), Condition::Absent).await.unwrap();
    // Few writers, because SeaweedFS makes a loser wait two seconds for its lock.
    conformance::check(3, || open(&url("test", &prefix), keys)).await;
    assert_eq!(neighbour.get("kept", None).await.unwrap().bytes, "x");

    let mut wrong = keys.to_vec();
    wrong.last_mut().unwrap().1 = "d3Jvbmc=";
    let missing = url(&unique(), &prefix);
    let cases =
        [(url("test", &prefix), &wrong[..], "credentials"), (missing, keys, "create the bucket")];
    // Twice, because SeaweedFS would create the bucket on a write.
    for (url, keys, advice) in cases.iter().chain(&cases) {
        let status = first_check(open(url, keys), &expected()).await;
        assert!(matches!(status, Status::Rejected(_)), "{status}");
        assert!(status.to_string().contains(advice), "{status}");
    }
    let bucket = open(&url("test", &prefix), keys);
    assert_eq!(bucket.list("", 10).await.unwrap(), []);
    assert!(Keeper::new(Arc::clone(&bucket), 1).check(&expected()).await.is_some());
    assert_eq!(Claim::take_over(&*bucket, "cluster").await.unwrap().generation, 1_000_000);
}

#[tokio::test]
#[ignore = "needs an S3 server"]
async fn s3_conforms_and_reports_wrong_settings() {
    let [endpoint, id, secret] =
        ["", "_KEY", "_SECRET"].map(|suffix| env::var(format!("OTTLA_TEST_S3{suffix}")).unwrap());
    let keys = [("access.key.id", &*id), ("access.key", &*secret)];
    check(|bucket, prefix| format!("s3://{bucket}/{prefix}?endpoint={endpoint}"), &keys).await;
    let signed = format!("s3://test/{}?endpoint={endpoint}&checksum=sha256", unique());
    probe(&*open(&signed, &keys)).await.unwrap();
}

#[tokio::test]
#[ignore = "needs Azurite"]
async fn azure_conforms_and_reports_wrong_settings() {
    let [endpoint, key] =
        ["", "_KEY"].map(|suffix| env::var(format!("OTTLA_TEST_AZURE{suffix}")).unwrap());
    let url =
        |bucket: &str, prefix: &str| format!("az://ottla/{bucket}/{prefix}?endpoint={endpoint}");
    check(url, &[("access.key", &key)]).await;
}
