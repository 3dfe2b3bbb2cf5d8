//! `tetrarch lease list`, `lease keys` and `locks`. They print each page as it arrives, one item a line.
//!
//! Promises: a list waits for a failover. If it then still lacks a group, it shows the rest, names what is missing, and
//! fails.

use clap::Args;
use serde_json::json;

use super::namespaces::{ClusterArgs, seconds};
use super::{CommandError, print, quote};
use tetrarch_client::ClientError;
use tetrarch_runtime::Env;
use tetrarch_wire::MissingPart;

#[derive(Debug, Args)]
pub(super) struct LocksArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// The namespace.
    #[arg(long, default_value = "default", value_name = "NAME")]
    ns: String,
    /// Only locks with this name prefix.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
}

fn failure(error: &ClientError) -> CommandError {
    if error.is_missing_lease() { super::lease::failure(error) } else { CommandError::read(error) }
}

/// The error after which a listing has gone on with partial pages. These wait too briefly for some failovers.
#[derive(Debug, Default)]
struct Outage(Option<ClientError>);

impl Outage {
    const fn has_begun(&self) -> bool {
        self.0.is_some()
    }

    /// Returns a page that was read, or `None` if it must be read again as a partial one.
    fn check<Page>(
        &mut self,
        read: Result<Page, ClientError>,
    ) -> Result<Option<Page>, CommandError> {
        match read {
            Ok(page) => Ok(Some(page)),
            Err(error) if error.is_retryable() && !self.has_begun() => {
                self.0 = Some(error);
                Ok(None)
            }
            Err(error) => Err(failure(self.0.as_ref().unwrap_or(&error))),
        }
    }
}

/// Fails if a list lacks something, so that no script takes it for whole.
fn check_whole(missing: &[MissingPart]) -> Result<(), CommandError> {
    if missing.is_empty() {
        return Ok(());
    }
    let parts: Vec<&str> = missing.iter().map(|part| part.detail.as_str()).collect();
    Err(CommandError::failed(format!(
        "the list is incomplete; `tetrarch cluster health` shows why\n{}",
        parts.join("\n")
    )))
}

pub(super) async fn leases(cluster: ClusterArgs, env: &Env) -> Result<(), CommandError> {
    let (client, mut cursor, mut is_first) = (cluster.connection.client(env)?, None, true);
    let mut outage = Outage::default();
    loop {
        let read = match outage.has_begun() {
            true => client.partial_leases_page(cursor.as_deref()).await,
            false => client.leases_page(cursor.as_deref()).await,
        };
        let Some(page) = outage.check(read)? else { continue };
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
            let etcd = found.etcd_id.zip(found.etcd_ns);
            let etcd =
                etcd.map(|(id, ns)| format!("  (etcd lease {id} in {ns})")).unwrap_or_default();
            print::line(format!(
                "{}  {ttl:>10}  {left:>10}  {:>5}  {user}{etcd}",
                lease.id, found.keys
            ));
        }
        cursor = page.next;
        if cursor.is_none() {
            return check_whole(&page.missing);
        }
    }
}

pub(super) async fn lease_keys(
    cluster: ClusterArgs,
    id: &str,
    env: &Env,
) -> Result<(), CommandError> {
    let (client, mut cursor, mut shown) = (cluster.connection.client(env)?, None, 0);
    loop {
        let page =
            client.lease_keys_page(id, cursor.as_deref()).await.map_err(|error| failure(&error))?;
        shown += page.keys.len() as u64;
        for item in page.keys {
            let names = [("key", &item.key), ("key64", &item.key64), ("lock", &item.lock)];
            let named = names.into_iter().find_map(|(kind, name)| Some((kind, name.as_ref()?)));
            match named.filter(|_| !cluster.json) {
                Some((kind, name)) => {
                    print::line(format!("{}\t{kind}\t{}", item.ns, quote::value(name.as_bytes())));
                }
                None => print::json(&json!(item)),
            }
        }
        cursor = page.next;
        if cursor.is_none() {
            if shown < page.total {
                print::note(format!(
                    "{} more are not shown: you lack permission to read them",
                    page.total - shown
                ));
            }
            return Ok(());
        }
    }
}

pub(super) async fn locks(args: LocksArgs, env: &Env) -> Result<(), CommandError> {
    let (client, mut cursor) = (args.cluster.connection.client(env)?, None);
    let mut outage = Outage::default();
    loop {
        let read = match outage.has_begun() {
            true => client.partial_locks_page(&args.ns, &args.prefix, cursor.as_deref()).await,
            false => client.locks_page(&args.ns, &args.prefix, cursor.as_deref()).await,
        };
        let Some(page) = outage.check(read)? else { continue };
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
            return check_whole(&page.missing);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_becomes_partial_only_after_an_outage_and_keeps_its_cause() {
        let mut outage = Outage::default();
        assert_eq!(outage.check(Ok(1)).unwrap(), Some(1));
        outage.check::<()>(Err(ClientError::Key)).unwrap_err();
        assert!(!outage.has_begun());
        assert_eq!(outage.check::<()>(Err(ClientError::TimeUp)).unwrap(), None);
        assert!(outage.has_begun());
        let error = outage.check::<()>(Err(ClientError::Key)).unwrap_err();
        assert_eq!(error.text, failure(&ClientError::TimeUp).text);
    }

    #[test]
    fn incomplete_list_fails_and_names_what_is_missing() {
        let mut part = MissingPart::default();
        part.detail = "the leases of orders are missing".to_owned();
        let error = check_whole(&[part]).unwrap_err();
        assert_eq!(error.code, CommandError::FAILED);
        assert!(error.text.ends_with("\nthe leases of orders are missing"), "{}", error.text);
        check_whole(&[]).unwrap();
    }
}
