//! Tests of the settings of object stores. All requests go to stores that the tests start.

use object_store::ObjectStoreExt;

use super::*;
use crate::http::test_store::{Act, TestStore};

#[test]
fn credentials_must_be_given() {
    let s3 = AmazonS3Builder::new;
    assert!(!has_s3_credentials(&s3()));
    assert!(!has_s3_credentials(&s3().with_region("eu-central-1")));
    assert!(!has_s3_credentials(&s3().with_config(S3Key::RoleArn, "arn:a")));
    assert!(has_s3_credentials(&s3().with_access_key_id("id")));
    assert!(has_s3_credentials(&s3().with_config(S3Key::SkipSignature, "yes")));
    assert!(!has_s3_credentials(&s3().with_config(S3Key::SkipSignature, "NO")));
    let google = GoogleCloudStorageBuilder::new;
    assert!(!has_google_credentials(&google()));
    assert!(has_google_credentials(&google().with_application_credentials("f.json")));
    let azure = || MicrosoftAzureBuilder::new().with_account("store");
    assert!(!has_azure_credentials(&azure()));
    assert!(!has_azure_credentials(&azure().with_client_id("id")));
    assert!(has_azure_credentials(&azure().with_access_key("a2V5")));
}

#[test]
fn malformed_variable_is_named_without_its_value() {
    for (protocol, name, value) in [
        (Protocol::S3, "AWS_ENDPOINT_URL", "127.0.0.1:9000"),
        (Protocol::S3, "AWS_ENDPOINT_URL", "http://my store"),
        (Protocol::S3, "AWS_ENDPOINT_URL", "http://127.0.0.1:99999"),
        (Protocol::S3, "AWS_ENDPOINT_URL", ""),
        (Protocol::S3, "AWS_ACCESS_KEY_ID", "one\ntwo"),
        (Protocol::S3, "AWS_SESSION_TOKEN", "t\u{f6}ken"),
        (Protocol::S3, "AWS_REGION", "eu central"),
        (Protocol::S3, "AWS_REGION", "eu:central"),
        (Protocol::Google, "GOOGLE_BEARER_TOKEN", "one\ntwo"),
        (Protocol::Google, "GCE_METADATA_HOST", "127.0.0.1 "),
        (Protocol::Azure, "AZURE_STORAGE_ENDPOINT", "localhost:10000"),
        (Protocol::Azure, "AZURE_TENANT_ID", "one two"),
    ] {
        let opened = open_with(&TestStore::bucket(protocol), &Variables::of(&[(name, value)]));
        let error = opened.unwrap_err();
        assert!(matches!(error, BackupError::Variable { .. }), "{name}: {error}");
        let text = error.to_string();
        assert!(text.contains(name) && (value.is_empty() || !text.contains(value)), "{text}");
    }
}

#[tokio::test]
async fn white_space_and_empty_variables_are_ignored() {
    let store = TestStore::start(|_| Act::Serve).await;
    let variables = Variables::of(&[
        ("AWS_ACCESS_KEY_ID", "id\n"),
        ("AWS_SECRET_ACCESS_KEY", "secret\n"),
        ("AWS_SESSION_TOKEN", ""),
        ("AWS_REGION", "eu-west-1\r"),
        ("AWS_ENDPOINT_URL", &format!("{} ", store.address)),
        ("AWS_UNKNOWN_TO_THE_LIBRARY", "one\ntwo"),
    ]);
    let bucket = open_with(&TestStore::bucket(Protocol::S3), &variables).unwrap();
    bucket.put(&"a".into(), "1".into()).await.unwrap();
    let request = store.requests().remove(0);
    let signature = request.headers()["authorization"].to_str().unwrap();
    assert!(signature.contains("=id/") && signature.contains("/eu-west-1/"), "{signature}");
    assert!(!request.headers().contains_key("x-amz-security-token"));
}

#[test]
fn empty_variables_are_no_credentials() {
    let variables = Variables::of(&[("AWS_ACCESS_KEY_ID", " "), ("AWS_METADATA_ENDPOINT", "")]);
    assert!(!has_s3_credentials(&s3(&variables).unwrap()));
    assert!(google(&Variables::of(&[("GCE_METADATA_HOST", "")]), None).unwrap().is_none());
}

#[test]
fn only_amazon_gets_its_checksum_unasked() {
    let checksum = |pairs| s3(&Variables::of(pairs)).unwrap().get_config_value(&S3Key::Checksum);
    assert_eq!(checksum(&[]), Some(Checksum::SHA256.to_string()));
    assert_eq!(checksum(&[("AWS_ENDPOINT_URL", "http://127.0.0.1:9000")]), None);
}

#[test]
fn login_of_google_is_passed_to_the_library() {
    let home = tempfile::tempdir().unwrap();
    let builder = || google(&Variables::of(&[]), Some(home.path().to_owned())).unwrap();
    assert!(builder().is_none());
    let login = home.path().join(GOOGLE_LOGIN);
    std::fs::create_dir_all(login.parent().unwrap()).unwrap();
    std::fs::write(&login, "{}").unwrap();
    let passed = builder().unwrap().get_config_value(&GoogleKey::ApplicationCredentials);
    assert_eq!(passed.as_deref(), login.to_str());
}
