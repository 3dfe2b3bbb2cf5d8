//! The variables of an object store, checked before the library gets them.
//!
//! Why it exists: the library panics at the first request if a value does not fit into an address or a header.
//!
//! Promises: white space around a value is ignored, and an empty variable is like none. An error names the
//! variable, and never shows its value.

use std::ffi::OsString;
use std::str::FromStr;

use url::Url;

use crate::error::BackupError;

/// The variables with the address of a store. An empty one is refused: the data would go to the public cloud.
const STORE_ADDRESSES: [&str; 6] = [
    "AWS_ENDPOINT",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
    "GOOGLE_BASE_URL",
    "AZURE_ENDPOINT",
    "AZURE_STORAGE_ENDPOINT",
];

/// The variables with the address of a service for credentials.
const OTHER_ADDRESSES: [&str; 9] = [
    "AWS_ENDPOINT_URL_STS",
    "AWS_METADATA_ENDPOINT",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AZURE_AUTHORITY_HOST",
    "AZURE_STORAGE_AUTHORITY_HOST",
    "AZURE_MSI_ENDPOINT",
    "AZURE_IDENTITY_ENDPOINT",
    "AZURE_FABRIC_TOKEN_SERVICE_URL",
    "IDENTITY_ENDPOINT",
];

/// The endings of the names of variables that become a part of a host name or a path.
const NAMES: [&str; 4] = ["_REGION", "_ACCOUNT_NAME", "_TENANT_ID", "_AUTHORITY_ID"];

/// The endings of the names of variables that become a part of a header.
const WORDS: [&str; 3] = ["_KEY_ID", "_TOKEN", "_RELATIVE_URI"];

/// The variables of a process.
pub(crate) struct Variables(Vec<(String, OsString)>);

impl Variables {
    /// Returns those of this process.
    pub(crate) fn of_process() -> Self {
        let named =
            std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
        Self(named.collect())
    }

    #[cfg(test)]
    pub(crate) fn of(pairs: &[(&str, &str)]) -> Self {
        Self(pairs.iter().map(|(name, value)| ((*name).to_owned(), value.into())).collect())
    }

    /// Returns the value of a variable.
    pub(super) fn get(&self, name: &str) -> Result<Option<String>, BackupError> {
        let found = self.0.iter().find(|(known, _)| known == name);
        found.map_or(Ok(None), |(name, value)| checked(name, value))
    }

    /// Returns the settings whose variables begin with a prefix, and that the library knows.
    pub(super) fn settings<K: FromStr>(
        &self,
        prefix: &str,
    ) -> Result<Vec<(K, String)>, BackupError> {
        let mut settings = Vec::new();
        for (name, value) in self.0.iter().filter(|(name, _)| name.starts_with(prefix)) {
            if let Ok(key) = name.to_ascii_lowercase().parse() {
                settings.extend(checked(name, value)?.map(|value| (key, value)));
            }
        }
        Ok(settings)
    }
}

fn checked(name: &str, value: &OsString) -> Result<Option<String>, BackupError> {
    let wrong = |fault| BackupError::Variable { name: name.to_owned(), fault };
    let given = value.to_str().ok_or_else(|| wrong("is no UTF-8 text"))?;
    let (name, value) = (name.to_ascii_uppercase(), given.trim());
    let is_store = STORE_ADDRESSES.contains(&name.as_str());
    if value.is_empty() && !is_store {
        return Ok(None);
    }
    let ends_with = |endings: &[&str]| endings.iter().any(|ending| name.ends_with(ending));
    let is_name = |c: char| c.is_ascii_alphanumeric() || "-_.:".contains(c);
    if (is_store || OTHER_ADDRESSES.contains(&name.as_str())) && !is_address(value) {
        Err(wrong("is not an address such as https://HOST or http://HOST:PORT"))
    } else if name.starts_with("GCE_METADATA_") && !is_address(&format!("http://{given}/")) {
        // The library reads these itself, so they are checked with their white space.
        Err(wrong("is not an address such as HOST or HOST:PORT"))
    } else if ends_with(&NAMES) && !value.chars().all(is_name) {
        Err(wrong("has a character that is not allowed in such a name"))
    } else if ends_with(&WORDS) && !value.chars().all(|c| c.is_ascii_graphic()) {
        Err(wrong("has a space, a line break or a character outside of ASCII"))
    } else if name != "GOOGLE_SERVICE_ACCOUNT_KEY" && value.chars().any(char::is_control) {
        Err(wrong("has a line break or another control character"))
    } else {
        Ok(Some(value.to_owned()))
    }
}

/// Returns whether a text is an address for both parsers that the library uses.
pub(super) fn is_address(text: &str) -> bool {
    let is_http = |uri: hyper::Uri| matches!(uri.scheme_str(), Some("http" | "https"));
    text.parse().is_ok_and(is_http) && Url::parse(text).is_ok()
}
