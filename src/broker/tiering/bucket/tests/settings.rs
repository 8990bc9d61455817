//! The URL and the credentials. No test here sends a request.

use super::*;
use crate::bucket::tokens::aws::sts_endpoint;

const KEYS: &[(&str, &str)] = &[("access.key.id", "id"), ("access.key", "hunter2")];
const S3: &str = "s3://b/p?endpoint=http://127.0.0.1:1";
const AZURE: &str = "az://a/b/p?endpoint=http://127.0.0.1:1";
const GOOGLE: &str = "gs://b/p?endpoint=http://127.0.0.1:1";

fn error(url: &str, keys: &[(&str, &str)], variables: &[(&str, &str)]) -> String {
    let text = store(url, keys, variables).and_then(|it| it.open()).unwrap_err().to_string();
    assert!(!text.contains("hunter2"), "{text}");
    text
}

#[test]
fn a_url_has_one_canonical_form() {
    for (url, canonical) in [
        ("s3://b?region=eu-west-1", "s3://b/"),
        ("s3://b.c/p/q/?region=cn-north-1&kms_key=alias/k&checksum=sha256", "s3://b.c/p/q/"),
        ("az://account/container", "az://account/container/"),
        (" gs://b/p ", "gs://b/p/"),
        ("file:///a%20b//c/", "file:///a b/c"),
    ] {
        assert_eq!(store(url, &[("credentials", "none")], &[]).unwrap().to_string(), canonical);
    }
    let remote = store("s3://b?endpoint=http://store.invalid", KEYS, &[]).unwrap();
    assert!(remote.warning().unwrap().contains("unencrypted"));
    assert!(!format!("{remote:?}").contains("hunter2"));
    assert_eq!(store(S3, KEYS, &[]).unwrap().warning(), None);
}

#[test]
fn an_invalid_url_is_explained_without_being_repeated() {
    for (url, reason) in [
        ("", "not a URL"),
        ("/hunter2", "not a URL"),
        ("https://hunter2/b", "unknown scheme"),
        ("s3://id:hunter2@b/p?region=r", "must not contain credentials"),
        ("s3://host:9000/b", "add ?endpoint"),
        ("s3://b/p", "add ?region"),
        ("s3:///p?region=r", "bucket or container is missing"),
        ("s3://b/p/../q?region=r", "the prefix"),
        ("s3://b//p?region=r", "the prefix"),
        ("s3://b/p?region=r#hunter2", "'#'"),
        ("s3://b/p?regoin=hunter2", "unknown option 'regoin'"),
        ("s3://b/p?region=a&region=b", "given twice"),
        ("s3://b/p?region=a/b", "option region must be"),
        ("s3://b/p?region=r&style=dns", "path or virtual"),
        ("s3://b/p?endpoint=localhost:9000", "option endpoint must be"),
        ("s3://b/p?endpoint=http://u:hunter2@h", "option endpoint must be"),
        ("s3://b/p?endpoint=http://127.0.0.1:1&style=virtual", "host name"),
        ("s3://b/p?region=r&ca=/nonexistent/ca.pem", "option ca"),
        ("s3://b/p?region=r&proxy=http://u:hunter2@h", "use proxy=environment"),
        ("s3://b/p?region=r&role_arn=hunter2", "a role's ARN"),
        ("s3://b/p?region=r&external_id=hunter2", "needs the option role_arn"),
        ("az://account", "bucket or container is missing"),
        ("az://a.blob.core.windows.net/c", "the account"),
        ("az://a/c?sig=hunter2", "unknown option 'sig'"),
        ("gs://b?region=r", "unknown option 'region'"),
        ("file://relative/path", "absolute path"),
        ("file:relative", "absolute path"),
        ("file:///d?region=r", "no options"),
    ] {
        let text = error(url, KEYS, &[]);
        assert!(text.starts_with("ottla.remote.url: ") && text.contains(reason), "{url}: {text}");
    }
}

#[test]
fn missing_unused_and_malformed_keys_are_errors() {
    let unused = [("credentials", "none"), KEYS[1]];
    for (url, keys, start) in [
        (S3, &KEYS[1..], "access.key.id: is required"),
        (S3, &KEYS[..1], "access.key: is required"),
        (S3, &[("access.key.id", "a\u{1}b"), KEYS[1]], "access.key.id: must have only"),
        (S3, &unused, "access.key: is unused"),
        (AZURE, &[], "access.key: is required"),
        (AZURE, KEYS, "access.key.id: is unused"),
        (AZURE, &[("access.key", "hunter2!")], "access.key: the credentials are malformed"),
        (GOOGLE, &[("access.key", "\"hunter2\"")], "access.key: the credentials are malformed"),
        ("file:///d", &KEYS[1..], "access.key: is unused"),
        ("file:///d", &[("credentials", "instance")], "credentials: a directory needs no"),
    ] {
        let text = error(url, keys, &[]);
        assert!(text.starts_with(&format!("ottla.remote.{start}")), "{url}: {text}");
    }
}

#[test]
fn an_incomplete_environment_never_falls_back_to_the_metadata_service() {
    let keys = [("credentials", "environment")];
    let incomplete = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_ROLE_ARN", "r"), ("AZURE_CLIENT_ID", "c")];
    for url in [S3, AZURE, GOOGLE] {
        assert!(error(url, &keys, &incomplete).contains("the environment has no credentials"));
    }
    let malformed =
        [incomplete[0], ("AWS_SECRET_ACCESS_KEY", "s"), ("AWS_SESSION_TOKEN", "hunter2\n.")];
    assert!(error(S3, &keys, &malformed).contains("AWS_SESSION_TOKEN is malformed"));
}

#[test]
fn unusable_google_credentials_are_explained() {
    let keys = [("credentials", "environment")];
    let variables = [("GOOGLE_APPLICATION_CREDENTIALS", "/nonexistent/hunter2.json")];
    assert!(error(GOOGLE, &keys, &variables).contains("unreadable"));
    for json in [
        r#"{"type": "impersonated_service_account"}"#,
        r#"{"type": "external_account", "credential_source": {"executable": {}}}"#,
        r#"{"type": "external_account", "credential_source": {"environment_id": "aws1", "url": ""}}"#,
    ] {
        assert!(error(GOOGLE, &[("access.key", json)], &[]).contains("is unsupported"), "{json}");
    }
}

#[test]
fn roles_and_proxies_are_validated_and_leave_the_fingerprint() {
    let url = format!("{S3}&role_arn=arn:aws:iam::1:role/r&external_id=a%2Bb&proxy=environment");
    let fingerprint = |url: &str| store(url, KEYS, &[]).unwrap().fingerprint();
    assert_eq!(fingerprint(&url), fingerprint(S3));
    assert!(error(&url, &[("credentials", "none")], &[]).contains("role_arn needs credentials"));
    assert!(error(&url, KEYS, &[]).contains("needs the proxy's URL"));
    for proxy in ["socks5://u:hunter2@127.0.0.1:1", "http://u:hunter2@[", "u:hunter2@["] {
        assert!(error(&url, KEYS, &[("https_proxy", proxy)]).contains("HTTPS_PROXY"), "{proxy}");
    }
    let store = store(&url, KEYS, &[("HTTPS_PROXY", "http://u:hunter2@127.0.0.1:1")]).unwrap();
    assert!(!format!("{store:?} {:?}", store.open().unwrap()).contains("hunter2"));
}

#[test]
fn sts_is_in_the_partition_of_the_region_or_at_a_compatible_server() {
    let vpc = "region=eu-west-1&endpoint=https://bucket.vpce-1.s3.eu-west-1.vpce.amazonaws.com";
    for (options, variable, expected) in [
        ("region=eu-west-1", "", "https://sts.eu-west-1.amazonaws.com"),
        ("region=cn-north-1", "", "https://sts.cn-north-1.amazonaws.com.cn"),
        (vpc, "", "https://sts.eu-west-1.amazonaws.com"),
        ("endpoint=https://minio.invalid:9000", "", "https://minio.invalid:9000"),
        ("endpoint=https://minio.invalid", "https://sts.invalid/", "https://sts.invalid"),
    ] {
        let url = format!("s3://b?{options}&role_arn=arn:r");
        let store = store(&url, KEYS, &[("AWS_ENDPOINT_URL_STS", variable)]).unwrap();
        let location::Location::Cloud(cloud) = &store.location else { panic!("{store}") };
        assert_eq!(sts_endpoint(cloud, &store.credentials.values), expected);
    }
}
