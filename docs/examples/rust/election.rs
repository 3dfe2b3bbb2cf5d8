//! A leader election with fencing. The leader numbers jobs.

use std::time::Duration;

use tetrarch_client::ops::{self, CompareOp};
use tetrarch_client::{Client, ClientError, LockOptions, Txn};

/// Waits for the lock, and works until it is lost.
pub(crate) async fn lead(client: &Client, name: &str) -> Result<(), ClientError> {
    let (ttl, wait) = (Duration::from_secs(10), Duration::from_secs(3600));
    let options = LockOptions { ttl, wait, owner: Some(name.to_owned()) };
    let lock = client.lock("default", "{jobs}leader", &options).await?;
    let token = lock.token().cast_signed();
    println!("leading with token {token}");
    while lock.is_held() {
        // The lock may be lost by now, so the write itself checks the token.
        let job = Txn::new()
            .when_number(b"{jobs}token", CompareOp::Gt, token)
            .or_else(ops::add(b"{jobs}count", 1))
            .or_else(ops::put(b"{jobs}token", token.to_string().as_bytes()));
        let fenced = client.txn("default", &job).await?;
        if fenced.succeeded {
            break;
        }
        let number = fenced.results.into_iter().find_map(|result| result.row?.value);
        println!("job {} with token {token}", number.unwrap_or_default());
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    lock.release().await
}
