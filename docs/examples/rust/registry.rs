//! A service registry.

use std::collections::BTreeSet;
use std::time::Duration;

use tetrarch_client::{Client, ClientError, Item, ScanRequest, WriteOptions};

/// Keeps an address in the registry until a call fails or the lease is lost.
pub(crate) async fn register(
    client: &Client,
    service: &str,
    address: &str,
) -> Result<(), ClientError> {
    let prefix = format!("services/{{{service}}}/");
    let lease = client.keep_lease(Duration::from_secs(10), Some(("default", &prefix))).await?;
    let options = WriteOptions { lease: Some(lease.id().to_owned()), ..WriteOptions::default() };
    let key = prefix + lease.id();
    client.put_with("default", key.as_bytes(), address.to_owned().into(), &options).await?;
    println!("registered with lease {}", lease.id());
    Err(lease.lost().await)
}

pub(crate) async fn lookup(
    client: &Client,
    service: &str,
) -> Result<BTreeSet<String>, ClientError> {
    let prefix = format!("services/{{{service}}}/").into();
    let request = ScanRequest { prefix, ..ScanRequest::default() };
    let (mut addresses, mut cursor) = (BTreeSet::new(), None);
    loop {
        let page = client.scan_page("default", &request, cursor.as_deref()).await?;
        for item in page.items {
            if let Item::Row(row) = item {
                addresses.insert(String::from_utf8_lossy(&row.value.unwrap_or_default()).into());
            }
        }
        cursor = page.next;
        if cursor.is_none() {
            return Ok(addresses);
        }
    }
}
