//! `tetrarch lease list` and `tetrarch locks`. Both print each page as it arrives, one item a line.

use clap::Args;
use serde_json::json;

use super::namespaces::{ClusterArgs, seconds};
use super::{CommandError, print};
use tetrarch_client::ClientError;
use tetrarch_runtime::Env;

#[derive(Debug, Args)]
pub(super) struct LocksArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// The namespace.
    #[arg(long, default_value = "default", value_name = "NAME")]
    ns: String,
    /// Only the locks whose names begin with this text.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
}

fn failure(error: &ClientError) -> CommandError {
    match error.code() {
        Some("not_found" | "method_not_allowed") => CommandError::failed(
            "this node runs a release before 0.3.0, which has no such list: ask an upgraded node",
        ),
        _ => CommandError::read(error),
    }
}

pub(super) async fn leases(cluster: ClusterArgs, env: &Env) -> Result<(), CommandError> {
    let (client, mut cursor, mut is_first) = (cluster.connection.client(env)?, None, true);
    loop {
        let page = client.leases_page(cursor.as_deref()).await.map_err(|error| failure(&error))?;
        for found in page.leases {
            if cluster.json {
                print::json(&json!(found));
                continue;
            }
            if std::mem::take(&mut is_first) {
                print::line(format!(
                    "{:16}  {:>10}  {:>10}  {:>5}  user",
                    "lease", "ttl", "left", "keys"
                ));
            }
            let (lease, user) = (found.lease, found.user.unwrap_or_else(|| "-".to_owned()));
            let (ttl, left) = (
                seconds(lease.ttl_ms),
                lease.expires_in_ms.map_or_else(|| "?".to_owned(), seconds),
            );
            print::line(format!("{}  {ttl:>10}  {left:>10}  {:>5}  {user}", lease.id, found.keys));
        }
        cursor = page.next;
        if cursor.is_none() {
            return Ok(());
        }
    }
}

pub(super) async fn locks(args: LocksArgs, env: &Env) -> Result<(), CommandError> {
    let (client, mut cursor) = (args.cluster.connection.client(env)?, None);
    loop {
        let page = client.locks_page(&args.ns, &args.prefix, cursor.as_deref()).await;
        let page = page.map_err(|error| failure(&error))?;
        for lock in page.locks {
            match lock.holder.as_ref().filter(|_| !args.cluster.json) {
                None => print::json(&json!(lock)),
                Some(holder) => {
                    let by = if holder.owner.is_empty() {
                        String::new()
                    } else {
                        format!(" by {}", holder.owner)
                    };
                    print::line(format!(
                        "{}: held{by}, token {}, lease {}, {} waiting",
                        lock.name, holder.token, holder.lease, lock.waiting
                    ));
                }
            }
        }
        cursor = page.next;
        if cursor.is_none() {
            return Ok(());
        }
    }
}
