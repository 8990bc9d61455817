//! Tests against Azurite, which `scripts/test iceberg` starts.

use std::sync::Arc;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use ottla_connect_api::Sandbox;
use ottla_connect_s3::client::http_client;
use ring::hmac;

use crate::catalog::storage::*;
use crate::{catalog::properties::Properties, commit::tests::fixtures::properties};

fn files(keys: &[(&str, &str)]) -> ObjectFiles {
    let (url, sandbox) = (std::env::var("OTTLA_TEST_AZURE").unwrap(), Sandbox::default());
    let all = properties(&[keys, &[("adls.connection-string.ottla.localhost", &url)]].concat());
    let access = Arc::new(Access([(String::new(), Properties::new(&all).unwrap())].into()));
    let http = http_client("", None, &sandbox).unwrap();
    ObjectFiles::new(Arc::new(access), http, LocalFiles(sandbox.into()))
}

fn with_key(key: &str) -> ObjectFiles {
    files(&[
        ("adls.auth.shared-key.account.name", "ottla"),
        ("adls.auth.shared-key.account.key", key),
    ])
}

/// Signs an account SAS with the key.
fn with_sas(key: &str) -> ObjectFiles {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &BASE64_STANDARD.decode(key).unwrap());
    let signed = b"ottla\nrwdlac\nb\nsco\n\n2999-01-01T00:00:00Z\n\n\n2019-12-12\n";
    let signature = BASE64_STANDARD.encode(hmac::sign(&key, signed)).replace('+', "%2B");
    let token = "sv=2019-12-12&ss=b&srt=sco&sp=rwdlac&se=2999-01-01T00:00:00Z";
    files(&[("adls.sas-token.ottla.localhost", &format!("{token}&sig={signature}"))])
}

#[tokio::test]
#[ignore = "needs Azurite"]
async fn files_are_written_listed_read_and_deleted_with_a_key_or_a_sas() {
    for connect in [with_key, with_sas] {
        let files = connect(&std::env::var("OTTLA_TEST_AZURE_KEY").unwrap());
        let directory = format!("abfss://test@ottla.localhost/{}", uuid::Uuid::new_v4());
        let [large, small] = ["large", "small"].map(|name| format!("{directory}/{name}"));
        let bytes = Bytes::from(Vec::from_iter(0..=250).repeat(25_000));
        let mut upload = files.upload(&large).await.unwrap();
        upload.append(bytes.slice(..5 << 20)).await.unwrap();
        upload.append(bytes.slice(5 << 20..)).await.unwrap();
        upload.complete().await.unwrap();
        files.write(&small, "a".into()).await.unwrap();
        assert!(files.read(&large).await.unwrap() == bytes);
        assert_eq!(files.read(&small).await.unwrap(), "a");
        for _ in 0..2 {
            files.delete(&large).await.unwrap();
        }
        assert_eq!(files.list(&directory).await.unwrap().unwrap(), ["small"]);
        assert!(matches!(files.read(&large).await, Err(Error::Retriable(_))));
        let denied = connect("d3Jvbmc=").list(&directory).await.unwrap_err();
        assert!(matches!(&denied, Error::Fatal(it) if it.contains("access keys")), "{denied}");
    }
}
