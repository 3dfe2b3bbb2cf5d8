//! A transfer that cannot overdraw.

use std::num::NonZeroU32;

use tetrarch_client::ops::{self, CompareOp};
use tetrarch_client::{Client, ClientError, Txn};

/// Returns `done` or `refused`. Every call with the same id has the result of the first.
pub(crate) async fn transfer(
    client: &Client,
    id: &str,
    source: &str,
    target: &str,
    amount: NonZeroU32,
) -> Result<String, ClientError> {
    let record = format!("transfers/{id}").into_bytes();
    let [source, target] = [source, target].map(|name| format!("accounts/{name}").into_bytes());
    let amount = i64::from(amount.get());
    let if_new = Txn::new().when(ops::exists(&record, false));
    let moving = if_new
        .clone()
        .when_number(&source, CompareOp::Ge, amount)
        .when(ops::exists(&target, true))
        .then(ops::add(&source, -amount))
        .then(ops::add(&target, amount))
        .then(ops::put(&record, b"done"));
    if client.txn("default", &moving).await?.succeeded {
        return Ok("done".to_owned());
    }
    // The refusal is recorded too, so that a delayed earlier request cannot move the money after it.
    let refusing = if_new.then(ops::put(&record, b"refused")).or_else(ops::get(&record));
    let results = client.txn("default", &refusing).await?.results;
    let earlier = results.into_iter().find_map(|result| result.row?.value);
    Ok(earlier.unwrap_or_else(|| "refused".to_owned()))
}
