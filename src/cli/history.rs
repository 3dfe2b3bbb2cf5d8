//! `tetrarch kv history`, and `kv get` of a past state. The list is printed page by page, one version a line.

use std::time::{Duration, UNIX_EPOCH};

use clap::Args;
use serde_json::json;

use super::key::KeyArgs;
use super::{CommandError, print, quote};
use crate::limits::HISTORY_VALUE_CHARS_MAX;
use tetrarch_client::{At, from_text};
use tetrarch_runtime::Env;
use tetrarch_wire::KeyVersion;

#[derive(Debug, Args)]
pub(super) struct HistoryArgs {
    #[command(flatten)]
    target: KeyArgs,
    /// Lists only the newest N versions.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
}

/// Parses a time, or an age with a unit.
pub(super) fn past(text: &str) -> Result<At, String> {
    if let Ok(ms) = tetrarch_units::parse_time(text) {
        return Ok(At::Time(UNIX_EPOCH + Duration::from_millis(ms)));
    }
    let age = tetrarch_units::parse_age(text).map(At::Ago);
    age.ok_or_else(|| {
        "give a time with its zone, such as 2026-12-24T06:15:00Z, or an age such as 10m".to_owned()
    })
}

pub(super) async fn list(args: HistoryArgs, env: &Env) -> Result<(), CommandError> {
    let (namespace, key) = (&args.target.namespace, args.target.bytes()?);
    let client = namespace.connection.client(env)?;
    let (mut cursor, mut shown, mut width) = (None::<String>, 0, 10);
    let earliest = loop {
        let page = client.history_page(&namespace.ns, &key, cursor.as_deref()).await;
        let page = page.map_err(|error| CommandError::read(&error))?;
        for version in &page.versions {
            if shown == 0 && !namespace.json {
                width = width.max(version.id.to_string().len());
                print::line(columns(width, "VERSION", "TIME", "CHANGE", "VALUE"));
            }
            if namespace.json {
                print::json(&json!(version));
            } else {
                print::line(line(width, version));
            }
            shown += 1;
            if args.limit == Some(shown) {
                return Ok(());
            }
        }
        cursor = page.next;
        if cursor.is_none() {
            break page.earliest;
        }
    };
    if shown == 0 {
        let missing = args.target.missing().text;
        return Err(CommandError::not_found(format!("{missing}, nor was there since {earliest}")));
    }
    if !namespace.json {
        print::note(format!("the history reaches back to {earliest}"));
    }
    Ok(())
}

fn columns(width: usize, id: &str, time: &str, change: &str, value: &str) -> String {
    format!("{id:<width$}  {time:<24}  {change:<7}  {value}").trim_end().to_owned()
}

fn line(width: usize, version: &KeyVersion) -> String {
    let row = version.row.as_ref();
    let value = row.and_then(|row| from_text(row.value.as_deref(), row.value64.as_deref()));
    let mut text = value.as_deref().map(quote::value).unwrap_or_default();
    if let Some((end, _)) = text.char_indices().nth(HISTORY_VALUE_CHARS_MAX) {
        text.replace_range(end.., &format!("… ({} bytes)", value.unwrap_or_default().len()));
    }
    text.extend(
        version
            .expires_at_ms
            .map(|ms| format!("  (until {})", tetrarch_backup::time_text(ms - ms % 1_000))),
    );
    let change = if version.initial { "initial" } else { version.kind.as_str() };
    columns(
        width,
        &version.id.to_string(),
        version.time.as_deref().unwrap_or("unknown"),
        change,
        &text,
    )
}

/// Prints a past value of a key.
pub(super) async fn get(target: &KeyArgs, at: At, env: &Env) -> Result<(), CommandError> {
    let (namespace, key) = (&target.namespace, target.bytes()?);
    let row = namespace.connection.client(env)?.get_row_at(&namespace.ns, &key, at).await;
    let row = row.map_err(|error| CommandError::read(&error))?.ok_or_else(|| {
        CommandError::not_found(
            "the key has no such version, or had no value then; `tetrarch kv history` lists its versions",
        )
    })?;
    if namespace.json {
        print::json(&row.to_json());
    } else {
        print::bytes(&row.value.unwrap_or_default());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tetrarch_wire::Envelope;

    use super::*;

    #[test]
    fn a_past_time_is_a_date_or_has_a_unit() {
        assert_eq!(past("10m"), Ok(At::Ago(Duration::from_secs(600))));
        assert_eq!(past("1970-01-01T01:00:00+01:00"), Ok(At::Time(UNIX_EPOCH)));
        assert!(["77", "", "yesterday", "2026-12-24"].into_iter().all(|text| past(text).is_err()));
    }

    #[test]
    fn a_long_value_is_shortened() {
        let mut version = KeyVersion::default();
        version.row = Some(Envelope { value: Some("ä".repeat(100)), ..Envelope::default() });
        assert!(line(10, &version).ends_with("ä… (200 bytes)"));
    }
}
