//! `tetrarch kv get|put|delete|patch`: commands on one key.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::builder::{StringValueParser, TypedValueParser};
use clap::{ArgGroup, Args};
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::key::{KeyArgs, KeyOrPrefixArgs};
use super::scan::count_keys;
use super::step_progress::StepProgress;
use super::{CommandError, confirm, print, quote};
use crate::limits::REQUEST_FILE_BYTES_MAX;
use tetrarch_client::{
    At, Expiry, Idempotency, LogPosition, Patch, ReadMode, ScanRequest, WriteOptions, WriteResponse,
};
use tetrarch_runtime::{Env, whole_file};
use tetrarch_wire::{JSON_PATCH, MERGE_PATCH};

#[derive(Debug, Args)]
#[command(mut_arg("prefix", |arg| arg.conflicts_with_all(["read", "stale", "session"])))]
pub(super) struct GetArgs {
    #[command(flatten)]
    target: KeyOrPrefixArgs,
    /// The read consistency: linearizable, stale, session, or a maximum staleness such as `250ms`
    /// [default: that of the namespace].
    #[arg(long, value_parser = read_mode)]
    read: Option<ReadMode>,
    /// Accepts the node's local data; short for `--read stale`.
    #[arg(long, conflicts_with = "read")]
    stale: bool,
    /// The session of a client (`KV-Session`), for `--read session`.
    #[arg(long)]
    session: Option<String>,
    /// Reads the version with this id, from `kv history`.
    #[arg(long, value_name = "ID", conflicts_with_all = ["at", "prefix", "read", "stale", "session"])]
    version: Option<u64>,
    /// Reads the key as it was at a time such as `2026-12-24T06:15:00Z`, or so long ago, such as `10m`.
    #[arg(long, value_name = "TIME", value_parser = super::history::past)]
    #[arg(conflicts_with_all = ["prefix", "read", "stale", "session"])]
    at: Option<At>,
}

/// The conditions and the idempotency key of a write.
#[derive(Debug, Args)]
struct WriteArgs {
    /// Compare-and-swap: writes only if the key has this ETag, such as `3-4`; `*` matches any.
    #[arg(long, value_name = "ETAG", value_parser = StringValueParser::new().map(|text| quoted_tags(&text)))]
    if_match: Option<String>,
    /// Writes only if the key does not exist.
    #[arg(long, conflicts_with = "if_match")]
    if_absent: bool,
    /// The idempotency key of the write: running the command again has no second effect.
    #[arg(long, value_name = "NAME")]
    idempotency_key: Option<String>,
    /// Eventual namespaces: the values that the write replaces, as returned by a read
    /// (`KV-Context`).
    #[arg(long, value_name = "CONTEXT")]
    context: Option<String>,
    /// Eventual namespaces: the number of nodes that must have the write on disk.
    #[arg(long, value_name = "NODES")]
    ack: Option<u64>,
}

/// The TTL of a write.
#[derive(Debug, Args)]
struct TtlArgs {
    /// The time to live: the key expires after this time, such as `30s`.
    #[arg(long, value_parser = super::duration)]
    ttl: Option<Duration>,
    /// Keeps the key's TTL or lease. `--ttl` then applies only to a key without either.
    #[arg(long)]
    keep_ttl: bool,
}

#[derive(Debug, Args)]
pub(super) struct PutArgs {
    #[command(flatten)]
    target: KeyArgs,
    #[command(flatten)]
    write: WriteArgs,
    /// The value; `-` reads it from standard input.
    #[arg(required_unless_present = "file", allow_hyphen_values = true)]
    value: Option<String>,
    /// Reads the value from a file.
    #[arg(long, conflicts_with = "value")]
    file: Option<PathBuf>,
    #[command(flatten)]
    expiry: TtlArgs,
    /// Attaches the key to a lease, and deletes it when the lease expires or is revoked.
    #[arg(long, conflicts_with_all = ["ttl", "keep_ttl"], value_name = "ID")]
    lease: Option<String>,
    /// The media type of the value.
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
}

#[derive(Debug, Args)]
#[command(mut_arg("prefix", |arg| arg.conflicts_with_all(["if_match", "if_absent", "context", "ack"])))]
pub(super) struct DeleteArgs {
    #[command(flatten)]
    target: KeyOrPrefixArgs,
    #[command(flatten)]
    write: WriteArgs,
    /// Deletes the keys of --prefix without asking for confirmation.
    #[arg(long, requires = "prefix")]
    yes: bool,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("how").required(true))]
pub(super) struct PatchArgs {
    #[command(flatten)]
    target: KeyArgs,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    expiry: TtlArgs,
    /// Adds N to a number.
    #[arg(long, group = "how", value_name = "N", allow_hyphen_values = true)]
    add: Option<String>,
    /// Sets a number to the maximum of its value and N.
    #[arg(long, group = "how", value_name = "N", allow_hyphen_values = true)]
    max: Option<String>,
    /// Sets a number to the minimum of its value and N.
    #[arg(long, group = "how", value_name = "N", allow_hyphen_values = true)]
    min: Option<String>,
    /// Appends text.
    #[arg(long, group = "how", value_name = "TEXT")]
    append: Option<String>,
    /// Applies a JSON Merge Patch (RFC 7396).
    #[arg(long, group = "how", value_name = "JSON")]
    merge: Option<String>,
    /// Applies a JSON Patch (RFC 6902).
    #[arg(long, group = "how", value_name = "JSON")]
    json_patch: Option<String>,
}

/// Restores the quotation marks of ETags, which a shell removes.
pub(super) fn quoted_tags(text: &str) -> String {
    let quoted = |tag: &str| match tag.trim() {
        bare if matches!(bare, "" | "*") || bare.contains('"') => tag.to_owned(),
        bare => format!("\"{bare}\""),
    };
    text.split(',').map(quoted).collect::<Vec<_>>().join(",")
}

fn read_mode(text: &str) -> Result<ReadMode, String> {
    match text {
        "linearizable" => Ok(ReadMode::Linearizable),
        "stale" => Ok(ReadMode::Stale),
        "session" => Ok(ReadMode::Session),
        age => super::duration(age).map(ReadMode::Bounded).map_err(|_why| {
            "give linearizable, stale, session, or an age such as 250ms".to_owned()
        }),
    }
}

impl WriteArgs {
    fn options(&self) -> WriteOptions {
        let idempotency = self.idempotency_key.clone();
        WriteOptions {
            if_match: self.if_match.clone(),
            if_none_match: self.if_absent.then(|| "*".to_owned()),
            context: self.context.clone(),
            ack: self.ack,
            idempotency: idempotency.map_or(Idempotency::Generated, Idempotency::Key),
            ..WriteOptions::default()
        }
    }
}

pub(super) async fn get(args: GetArgs, env: &Env) -> Result<(), CommandError> {
    let (target, is_prefix) = args.target.get()?;
    if let Some(at) = args.version.map(At::Version).or(args.at) {
        return super::history::get(&target, at, env).await;
    }
    let mode = if args.stale { ReadMode::Stale } else { args.read.unwrap_or_default() };
    let (namespace, key) = (&target.namespace, target.bytes()?);
    let client = namespace.connection.client(env)?;
    if let Some(session) = &args.session {
        client.adopt_session(session);
    }
    if is_prefix {
        let request = ScanRequest { prefix: key, ..ScanRequest::default() };
        return super::scan::print_items(&client, namespace, request).await;
    }
    if namespace.json {
        let row = client.get_row(&namespace.ns, &key, mode).await;
        let row = row.map_err(|error| CommandError::read(&error))?;
        print::json(&row.ok_or_else(|| target.missing())?.to_json());
        return Ok(());
    }
    let response =
        client.get(&namespace.ns, &key, mode).await.map_err(|error| CommandError::read(&error))?;
    let response = response.ok_or_else(|| target.missing())?;
    if let Some(all) = &response.siblings {
        let context = response.context.unwrap_or_default();
        print::note(format!(
            "the key has {} concurrent values; put one with --context {context} to replace them",
            all.len()
        ));
    }
    print::bytes(&response.value);
    Ok(())
}

pub(super) async fn ttl(target: KeyArgs, env: &Env) -> Result<(), CommandError> {
    let (namespace, key) = (&target.namespace, target.bytes()?);
    let expiry = namespace.connection.client(env)?.expiry(&namespace.ns, &key).await;
    let ms = match expiry
        .map_err(|error| CommandError::read(&error))?
        .ok_or_else(|| target.missing())?
    {
        Expiry::Never => None,
        Expiry::In(time) => u64::try_from(time.as_millis()).ok(),
    };
    if namespace.json {
        print::json(&json!({"expires_in_ms": ms}));
    } else {
        print::line(ms.map_or_else(|| "never".to_owned(), super::namespaces::seconds));
    }
    Ok(())
}

/// Rejects a misspelt flag, which would become the value: values may begin with `-`.
fn check_value(text: &str) -> Result<(), CommandError> {
    let name = text.strip_prefix("--").map(|rest| rest.split('=').next().unwrap_or_default());
    let is_name = |name: &str| name.chars().all(|c| c.is_ascii_lowercase() || c == '-');
    let is_flag = name.is_some_and(|name| name.starts_with(char::is_alphabetic) && is_name(name));
    if is_flag && !std::env::args_os().any(|word| word == "--") {
        let text =
            format!("\"{text}\" looks like a flag; if it is the value, write -- before the key");
        return Err(CommandError::usage(text));
    }
    Ok(())
}

pub(super) async fn put(args: PutArgs, env: &Env) -> Result<(), CommandError> {
    let (namespace, key) = (&args.target.namespace, args.target.bytes()?);
    args.value.as_deref().map_or(Ok(()), check_value)?;
    let value = match (args.value, args.file) {
        (_, Some(path)) => whole_file::read(&path, REQUEST_FILE_BYTES_MAX)
            .map_err(|error| CommandError::file("read", &path, &error))?,
        (Some(text), None) if text == "-" => {
            whole_file::read_stream(std::io::stdin().lock(), REQUEST_FILE_BYTES_MAX).map_err(
                |error| CommandError::failed(format!("standard input cannot be read: {error}")),
            )?
        }
        (text, None) => text.unwrap_or_default().into_bytes(),
    };
    let options = WriteOptions {
        ttl: args.expiry.ttl,
        keep_ttl: args.expiry.keep_ttl,
        lease: args.lease,
        content_type: args.content_type,
        ..args.write.options()
    };
    let client = namespace.connection.client(env)?;
    let response = client.put_with(&namespace.ns, &key, Bytes::from(value), &options).await;
    let response = response.map_err(|error| CommandError::write(&error))?;
    if namespace.json {
        show(&args.target, &response, "created", !response.existed);
    }
    Ok(())
}

/// Deletes all keys that begin with a prefix.
async fn delete_prefix(
    target: &KeyArgs,
    write: &WriteArgs,
    is_confirmed: bool,
    env: &Env,
) -> Result<(), CommandError> {
    let (namespace, prefix) = (&target.namespace, target.bytes()?);
    let client = namespace.connection.client(env)?;
    let mut total = None;
    if !is_confirmed {
        let request = ScanRequest { prefix: prefix.clone(), ..ScanRequest::default() };
        let count = count_keys(&client, &namespace.ns, &request).await?;
        total = Some(count);
        confirm::require(&format!(
            "this deletes {count} keys of {} with the prefix \"{}\"",
            namespace.ns,
            quote::value(&prefix)
        ))?;
    }
    let key = write.idempotency_key.clone();
    let mut progress = StepProgress::new("keys deleted", total);
    let show = |keys| progress.show(keys);
    let deleted = client.delete_prefix_with_progress(&namespace.ns, &prefix, key, show).await;
    let confirmed = progress.keys();
    drop(progress);
    if let (Err(_), Some(keys)) = (&deleted, confirmed) {
        print::note(format!("at least {keys} keys are deleted; the same command deletes the rest"));
    }
    let deleted = deleted.map_err(|error| CommandError::write(&error))?;
    if namespace.json {
        print::json(&json!({"deleted": deleted.keys, "exact": deleted.is_exact}));
    } else {
        let at_least = if deleted.is_exact { "" } else { "at least " };
        print::line(format!("{at_least}{} keys removed", deleted.keys));
    }
    Ok(())
}

pub(super) async fn delete(args: DeleteArgs, env: &Env) -> Result<(), CommandError> {
    let (target, is_prefix) = args.target.get()?;
    if is_prefix {
        return delete_prefix(&target, &args.write, args.yes, env).await;
    }
    let (namespace, key) = (&target.namespace, target.bytes()?);
    let client = namespace.connection.client(env)?;
    let response = client.delete_with(&namespace.ns, &key, &args.write.options()).await;
    let response = response.map_err(|error| CommandError::write(&error))?;
    if namespace.json {
        show(&target, &response, "existed", response.existed);
    }
    if response.existed { Ok(()) } else { Err(target.missing()) }
}

pub(super) async fn patch(args: PatchArgs, env: &Env) -> Result<(), CommandError> {
    let change = args.change()?;
    let (namespace, key) = (&args.target.namespace, args.target.bytes()?);
    let client = namespace.connection.client(env)?;
    let options = WriteOptions {
        ttl: args.expiry.ttl,
        keep_ttl: args.expiry.keep_ttl,
        ..args.write.options()
    };
    let response = match change {
        PatchBody::Typed(patch) => client.patch_with(&namespace.ns, &key, &patch, &options).await,
        PatchBody::Text(media_type, text) => {
            client.patch_as(&namespace.ns, &key, media_type, text, &options).await
        }
    };
    let response = response.map_err(|error| CommandError::write(&error))?;
    let value = response.value.clone().unwrap_or_default();
    if namespace.json {
        match tetrarch_client::to_text(&value) {
            (Some(text), _) => show(&args.target, &response, "value", text),
            (None, base64) => show(&args.target, &response, "value64", base64),
        }
    } else {
        print::bytes(&value);
        print::line("");
    }
    Ok(())
}

/// The change that a patch makes.
enum PatchBody {
    Typed(Patch),
    /// JSON with its media type, unparsed: a JSON parser would round long numbers.
    Text(&'static str, String),
}

impl PatchArgs {
    fn change(&self) -> Result<PatchBody, CommandError> {
        let json = |media_type, text: &String| match serde_json::from_str::<IgnoredAny>(text) {
            Ok(_) => Ok(PatchBody::Text(media_type, text.clone())),
            Err(error) => Err(CommandError::usage(format!("\"{text}\" is not JSON: {error}"))),
        };
        let number = |text: &String| Value::String(text.clone());
        Ok(PatchBody::Typed(match self {
            Self { add: Some(text), .. } => Patch::Add(number(text)),
            Self { max: Some(text), .. } => Patch::Max(number(text)),
            Self { min: Some(text), .. } => Patch::Min(number(text)),
            Self { append: Some(text), .. } => Patch::Append(text.clone()),
            Self { merge: Some(text), .. } => return json(MERGE_PATCH, text),
            Self { json_patch: Some(text), .. } => return json(JSON_PATCH, text),
            _ => {
                return Err(CommandError::usage(
                    "give one of --add, --max, --min, --append, --merge …",
                ));
            }
        }))
    }
}

pub(super) fn show(
    target: &KeyArgs,
    response: &WriteResponse,
    name: &str,
    value: impl serde::Serialize,
) {
    let LogPosition { group, index, served_by } = response.place;
    let (key, key64) = tetrarch_client::to_text(&target.bytes().unwrap_or_default());
    let mut answer = json!({name: value, "etag": response.etag, "revision": response.revision,
        "replayed": response.replayed, "group": group, "index": index, "served_by": served_by});
    if let Some(fields) = answer.as_object_mut() {
        if let Some(receipt) = &response.receipt {
            fields.insert("receipt".to_owned(), json!(receipt));
            fields.insert("context".to_owned(), json!(response.context));
        }
        let name = if key.is_some() { "key" } else { "key64" };
        fields.insert(name.to_owned(), json!(key.or(key64)));
    }
    print::json(&answer);
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::super::Cli;
    use super::*;

    #[test]
    fn value_may_begin_with_a_dash() {
        for line in [
            "tetrarch kv put temp -1",
            "tetrarch kv put temp -1 --ttl 5s",
            "tetrarch kv put temp --ttl 5s -1.5e3",
            "tetrarch kv put cert -----BEGIN",
            "tetrarch kv put --file x temp",
            "tetrarch kv set-add numbers -1 -2 --json",
            "tetrarch kv delete --prefix a/ --yes --idempotency-key k",
        ] {
            Cli::try_parse_from(line.split(' ')).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
        for line in ["tetrarch kv put temp -1 2", "tetrarch kv delete --yes a"] {
            Cli::try_parse_from(line.split(' ')).unwrap_err();
        }
    }

    #[test]
    fn value_that_looks_like_a_flag_is_refused() {
        for value in ["-1", "-", "- milk", "-----BEGIN CERTIFICATE-----", "--", "-5°C", "a --b"] {
            check_value(value).unwrap();
        }
        for flag in ["--tll", "--if-abset", "--tll=5s"] {
            check_value(flag).unwrap_err();
        }
    }
}
