//! `tetrarch lease`: creates, shows, renews and revokes leases.

use std::time::Duration;

use clap::Subcommand;
use serde_json::json;

use super::namespaces::{ClusterArgs, seconds};
use super::{CommandError, print};
use tetrarch_client::ClientError;
use tetrarch_runtime::Env;
use tetrarch_wire::LeaseView;

#[derive(Debug, Subcommand)]
pub(super) enum LeaseCommand {
    /// Creates a lease and prints its id.
    Grant {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// The time to live without a renewal.
        #[arg(long, default_value = "30s", value_parser = super::duration)]
        ttl: Duration,
        /// The time to live, such as `60` (seconds) or `5m`; same as `--ttl TTL`.
        #[arg(value_name = "TTL", conflicts_with = "ttl", value_parser = super::duration)]
        time: Option<Duration>,
        /// A key that must expire at exactly the same time as the lease.
        #[arg(long, value_name = "KEY")]
        near: Option<String>,
        /// The namespace of the lease's keys, which one with a home requires. With --near, the default is `TETRARCH_NS`
        /// or `default`.
        #[arg(long)]
        ns: Option<String>,
    },
    /// Lists the leases, except the TTLs of single keys.
    ///
    /// Only cluster administrators see the leases of other users. `keys` counts keys and locks. `left`
    /// is `?` if the lease's leader did not respond in time.
    List(ClusterArgs),
    /// Lists the keys and locks attached to a lease.
    Keys {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// The id of the lease.
        id: String,
    },
    /// Shows the state of a lease.
    Get {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// The id of the lease.
        id: String,
    },
    /// Renews a lease once, which resets its TTL.
    Renew {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// The id of the lease.
        id: String,
    },
    /// Renews a lease until interrupted, or until it is lost.
    KeepAlive {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// The id of the lease.
        id: String,
    },
    /// Revokes a lease, and deletes the keys and locks attached to it.
    Revoke {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// The id of the lease.
        id: String,
    },
}

pub(super) fn failure(error: &ClientError) -> CommandError {
    if error.is_missing_lease() {
        return CommandError::not_found(
            "there is no such lease: it may have expired or been revoked",
        );
    }
    CommandError::write(error)
}

pub(super) async fn run(command: LeaseCommand, env: &Env) -> Result<(), CommandError> {
    match command {
        LeaseCommand::Grant { cluster, ttl, time, near, ns } => {
            let ttl = time.unwrap_or(ttl);
            let client = cluster.connection.client(env)?;
            let lease = match (ns, near) {
                (None, None) => client.grant_lease(ttl, None).await,
                (Some(ns), None) => client.grant_lease_in(&ns, ttl).await,
                (ns, Some(key)) => {
                    let ns = ns.unwrap_or_else(super::syntax::default_namespace);
                    client.grant_lease(ttl, Some((&ns, &key))).await
                }
            };
            let lease = lease.map_err(|error| failure(&error))?;
            if cluster.json {
                print::json(&json!(lease));
            } else {
                print::line(&lease.id);
            }
        }
        LeaseCommand::List(cluster) => super::lists::leases(cluster, env).await?,
        LeaseCommand::Keys { cluster, id } => super::lists::lease_keys(cluster, &id, env).await?,
        LeaseCommand::Get { cluster, id } => {
            let lease = cluster.connection.client(env)?.lease(&id).await;
            show(&lease.map_err(|error| failure(&error))?, cluster.json);
        }
        LeaseCommand::Renew { cluster, id } => {
            let lease = cluster.connection.client(env)?.renew_lease(&id).await;
            show(&lease.map_err(|error| failure(&error))?, cluster.json);
        }
        LeaseCommand::KeepAlive { cluster, id } => {
            let keeper = cluster.connection.client(env)?.keep_lease_of(&id).await;
            let keeper = keeper.map_err(|error| failure(&error))?;
            print::note(format!("renewing lease {id}; after Ctrl-C it expires"));
            tokio::select! {
                lost = keeper.lost() => return Err(CommandError::failed(lost.to_string())),
                () = super::signals::interrupted() => {}
            }
        }
        LeaseCommand::Revoke { cluster, id } => {
            let keys = cluster.connection.client(env)?.revoke_lease(&id).await;
            let keys = keys.map_err(|error| failure(&error))?;
            if cluster.json {
                print::json(&json!({"id": id, "keys": keys}));
            }
        }
    }
    Ok(())
}

fn show(lease: &LeaseView, as_json: bool) {
    if as_json {
        return print::json(&json!(lease));
    }
    let remaining = lease.expires_in_ms.map_or_else(|| "an unknown time".to_owned(), seconds);
    print::line(format!("{}: expires in {remaining} (TTL {})", lease.id, seconds(lease.ttl_ms)));
}
