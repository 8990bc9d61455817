//! The URL and the credentials. No test here sends a request.

use super::*;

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
fn the_builders_know_every_setting() {
    let azure = "AZURE_CLIENT_ID AZURE_TENANT_ID AZURE_AUTHORITY_HOST";
    for (url, source, names) in [
        (S3, "environment", "AWS_WEB_IDENTITY_TOKEN_FILE AWS_ROLE_ARN AWS_ROLE_SESSION_NAME"),
        (S3, "instance", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"),
        (
            S3,
            "instance",
            "AWS_CONTAINER_CREDENTIALS_FULL_URI AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        ),
        (AZURE, "environment", &format!("AZURE_FEDERATED_TOKEN_FILE {azure}")),
        (AZURE, "environment", &format!("AZURE_CLIENT_SECRET {azure}")),
        (AZURE, "instance", "AZURE_CLIENT_ID IDENTITY_ENDPOINT"),
    ] {
        let variables = Vec::from_iter(names.split(' ').map(|name| (name, "http://127.0.0.1:1")));
        let store = store(url, &[("credentials", source)], &variables).unwrap();
        assert!(store.open().is_ok(), "{names}");
    }
    let variables = [("GOOGLE_APPLICATION_CREDENTIALS", "/nonexistent/key.json")];
    assert!(error(GOOGLE, &[("credentials", "environment")], &variables).contains("unreadable"));
}
