//! Opens buckets of object stores, with the settings of the environment.
//!
//! Promises: nobody asks the metadata service of a cloud for credentials unless a variable says so. Such a
//! service is at a fixed address, and elsewhere another program may answer there.

#[cfg(test)]
mod tests;
mod variables;

use std::env::home_dir;
use std::path::PathBuf;
use std::sync::Arc;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as S3Key, Checksum};
use object_store::azure::{AzureConfigKey as AzureKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey as GoogleKey};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, ObjectStore, RetryConfig};

use super::error::BackupError;
use super::http::Connector;
use super::limits::{RETRIES_MAX, RETRY_FOR, RETRY_PAUSE, RETRY_PAUSE_MAX};
use super::location::{Bucket, Location, Protocol};
pub(super) use variables::Variables;

/// The files with credentials that `gcloud auth application-default login` writes.
const GOOGLE_LOGIN: &str = ".config/gcloud/application_default_credentials.json";

/// The variables that give the address of Google's metadata service.
const GOOGLE_METADATA: [&str; 3] = ["GCE_METADATA_HOST", "GCE_METADATA_ROOT", "GCE_METADATA_IP"];

/// A pause is random between the first one and `base` times the last one; with a base of 2 it would hardly grow.
const RETRY: RetryConfig = RetryConfig {
    backoff: BackoffConfig { init_backoff: RETRY_PAUSE, max_backoff: RETRY_PAUSE_MAX, base: 3.0 },
    max_retries: RETRIES_MAX,
    retry_timeout: RETRY_FOR,
};

/// Opens a bucket. Sends nothing yet.
///
/// # Errors
///
/// When the environment has no credentials, or a wrong setting.
pub(super) fn open(bucket: &Bucket) -> Result<Arc<dyn ObjectStore>, BackupError> {
    open_with(bucket, &Variables::of_process())
}

/// Opens a bucket as [`open`] does, with some variables.
pub(super) fn open_with(
    bucket: &Bucket,
    variables: &Variables,
) -> Result<Arc<dyn ObjectStore>, BackupError> {
    let location = Location::Bucket(bucket.clone()).to_string();
    let failed = |source| BackupError::Location { location: location.clone(), source };
    let prefix = Path::parse(&bucket.prefix).map_err(|error| failed(error.into()))?;
    let without = |advice| BackupError::Credentials { location: location.clone(), advice };
    Ok(match bucket.protocol {
        Protocol::S3 => {
            let builder = s3(variables)?.with_bucket_name(&bucket.name).with_retry(RETRY);
            if !has_s3_credentials(&builder) {
                return Err(without("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"));
            }
            Arc::new(PrefixStore::new(builder.build().map_err(failed)?, prefix))
        }
        Protocol::Google => {
            let Some(builder) = google(variables, home_dir())? else {
                return Err(without("set GOOGLE_APPLICATION_CREDENTIALS to the file with the key"));
            };
            let builder = builder.with_bucket_name(&bucket.name).with_retry(RETRY);
            Arc::new(PrefixStore::new(builder.build().map_err(failed)?, prefix))
        }
        Protocol::Azure => {
            let builder = azure(variables)?.with_container_name(&bucket.name).with_retry(RETRY);
            if !has_azure_credentials(&builder) {
                let advice = "set AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY";
                return Err(without(advice));
            }
            Arc::new(PrefixStore::new(builder.build().map_err(failed)?, prefix))
        }
    })
}

fn s3(variables: &Variables) -> Result<AmazonS3Builder, BackupError> {
    let mut builder = AmazonS3Builder::new().with_http_connector(Connector::default());
    for (key, value) in variables.settings("AWS_")? {
        builder = builder.with_config(key, value);
    }
    let value = |key| builder.get_config_value(&key);
    let endpoint = match value(S3Key::S3Endpoint).or_else(|| value(S3Key::Endpoint)) {
        Some(endpoint) => endpoint,
        None => {
            let region = value(S3Key::Region).unwrap_or_else(|| "us-east-1".to_owned());
            format!("https://s3.{region}.amazonaws.com")
        }
    };
    if !variables::is_address(&endpoint) {
        let name = "AWS_REGION or AWS_DEFAULT_REGION".to_owned();
        return Err(BackupError::Variable { name, fault: "is not a region of Amazon S3" });
    }
    // Object Lock demands a checksum. Other stores get one when they ask for it: see `http`.
    if endpoint.contains(".amazonaws.com") && value(S3Key::Checksum).is_none() {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    Ok(builder)
}

/// Returns `None` if there are no credentials.
fn google(
    variables: &Variables,
    home: Option<PathBuf>,
) -> Result<Option<GoogleCloudStorageBuilder>, BackupError> {
    let mut builder = GoogleCloudStorageBuilder::new();
    if let Some(file) = variables.get("SERVICE_ACCOUNT")? {
        builder = builder.with_service_account_path(file);
    }
    for (key, value) in variables.settings("GOOGLE_")? {
        builder = builder.with_config(key, value);
    }
    // Without HOME the library would not find the login, and ask the metadata service.
    if !has_google_credentials(&builder)
        && let Some(login) = home.map(|home| home.join(GOOGLE_LOGIN)).filter(|login| login.exists())
    {
        builder = builder.with_application_credentials(login.to_string_lossy());
    }
    let mut google_metadata = Vec::new();
    for name in GOOGLE_METADATA {
        google_metadata.extend(variables.get(name)?);
    }
    let has_credentials = has_google_credentials(&builder) || !google_metadata.is_empty();
    Ok(has_credentials.then(|| builder.with_http_connector(Connector { google_metadata })))
}

fn azure(variables: &Variables) -> Result<MicrosoftAzureBuilder, BackupError> {
    let mut builder = MicrosoftAzureBuilder::new().with_http_connector(Connector::default());
    for (key, value) in variables.settings("AZURE_")? {
        builder = builder.with_config(key, value);
    }
    if let Some(address) = variables.get("IDENTITY_ENDPOINT")? {
        builder = builder.with_msi_endpoint(address);
    }
    Ok(builder)
}

/// The values that are like no value; `auto` is the usual type of Azure's credentials.
const OFF: [&str; 7] = ["", "0", "false", "off", "no", "n", "auto"];

/// Returns whether one of some combinations of values is there as a whole.
fn has_one<K>(combinations: &[&[K]], value: impl Fn(&K) -> Option<String>) -> bool {
    let is_set =
        |key: &K| value(key).is_some_and(|text| !OFF.contains(&text.to_ascii_lowercase().as_str()));
    combinations.iter().any(|keys| keys.iter().all(is_set))
}

fn has_s3_credentials(builder: &AmazonS3Builder) -> bool {
    let combinations: [&[S3Key]; 7] = [
        // With one of the two, the builder says which one is missing.
        &[S3Key::AccessKeyId],
        &[S3Key::SecretAccessKey],
        &[S3Key::WebIdentityTokenFile, S3Key::RoleArn],
        &[S3Key::ContainerCredentialsRelativeUri],
        &[S3Key::ContainerCredentialsFullUri, S3Key::ContainerAuthorizationTokenFile],
        &[S3Key::MetadataEndpoint],
        &[S3Key::SkipSignature],
    ];
    has_one(&combinations, |key| builder.get_config_value(key))
}

fn has_google_credentials(builder: &GoogleCloudStorageBuilder) -> bool {
    let combinations: [&[GoogleKey]; 5] = [
        &[GoogleKey::ServiceAccount],
        &[GoogleKey::ServiceAccountKey],
        &[GoogleKey::ApplicationCredentials],
        &[GoogleKey::BearerToken],
        &[GoogleKey::SkipSignature],
    ];
    has_one(&combinations, |key| builder.get_config_value(key))
}

fn has_azure_credentials(builder: &MicrosoftAzureBuilder) -> bool {
    let combinations: [&[AzureKey]; 10] = [
        &[AzureKey::Token],
        &[AzureKey::AccessKey],
        &[AzureKey::ClientId, AzureKey::AuthorityId, AzureKey::FederatedTokenFile],
        &[AzureKey::ClientId, AzureKey::AuthorityId, AzureKey::ClientSecret],
        &[AzureKey::SasKey],
        &[AzureKey::UseAzureCli],
        &[AzureKey::UseEmulator],
        &[AzureKey::MsiEndpoint],
        &[AzureKey::CredentialType],
        &[AzureKey::SkipSignature],
    ];
    has_one(&combinations, |key| builder.get_config_value(key))
}
