//! `tetrarch kv expire`: changes the TTL of a key without sending its value.

use std::time::Duration;

use clap::Args;

use super::CommandError;
use super::key::KeyArgs;
use super::kv::{quoted_tags, show};
use tetrarch_runtime::Env;

#[derive(Debug, Args)]
pub(super) struct ExpireArgs {
    #[command(flatten)]
    target: KeyArgs,
    /// The time to live from now on, such as `30s`; `none` removes the key's TTL or lease.
    #[arg(value_name = "DURATION|none", value_parser = new_ttl)]
    ttl: NewTtl,
    /// Changes the TTL only if the key has this ETag, such as `3-4`.
    #[arg(long, value_name = "ETAG")]
    if_match: Option<String>,
}

/// A TTL or none. To clap, a bare `Option` would be an argument that may be left out.
#[derive(Clone, Copy, Debug)]
struct NewTtl(Option<Duration>);

fn new_ttl(text: &str) -> Result<NewTtl, String> {
    if text == "none" {
        return Ok(NewTtl(None));
    }
    let ttl = super::duration(text).map_err(|error| format!("{error}; `none` removes the TTL"))?;
    Ok(NewTtl(Some(ttl)))
}

pub(super) async fn run(args: ExpireArgs, env: &Env) -> Result<(), CommandError> {
    let namespace = &args.target.namespace;
    let key = args.target.bytes()?;
    let NewTtl(ttl) = args.ttl;
    let if_match = args.if_match.as_deref().map(quoted_tags);
    let client = namespace.connection.client(env)?;
    let response = client.set_ttl(&namespace.ns, &key, ttl, if_match.as_deref()).await;
    let response = response.map_err(|error| CommandError::write(&error))?;
    let response = response.ok_or_else(|| args.target.missing())?;
    if namespace.json {
        show(&args.target, &response, "ttl_ms", ttl.map(|ttl| ttl.as_millis()));
    }
    Ok(())
}
