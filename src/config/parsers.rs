//! The parsers of single settings. Each converts a trimmed text that is not empty.
//!
//! Promises: a parser sees no other setting and no file; [`super::checks`] does.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use data_encoding::HEXLOWER_PERMISSIVE;

use super::limits::{BACKUP_EVERY_MIN, QUIESCE_AFTER, SEGMENT_MIB_MIN};
use super::{LogFormat, log_targets};
use crate::units::{self, BYTES, MIB, MS, ValueError};
use tetrarch_backup::Location;
use tetrarch_model::limits::ETCD_REQUEST_BYTES_MAX;
use tetrarch_model::zone::check_node_zone;
use tetrarch_placement::{TokenHash, token_hash};
use tetrarch_runtime::CollectBTree;
use tetrarch_units::{parse_duration, require_unit};

type Parsed<T> = Result<T, ValueError>;

/// Whether a protection is required of other nodes and clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Requirement {
    Required,
    Optional,
}

/// Accepts every text, for a setting whose check needs other settings.
pub(super) fn text(text: &str) -> Parsed<String> {
    Ok(text.to_owned())
}

pub(super) fn path(text: &str) -> Parsed<PathBuf> {
    Ok(PathBuf::from(text))
}

pub(super) fn switch(text: &str) -> Parsed<bool> {
    match text {
        "true" | "on" => Ok(true),
        "false" | "off" => Ok(false),
        _ => Err(ValueError::new("it is neither true nor false", "give true or false")),
    }
}

/// Returns a parser of whole numbers within a range.
pub(super) fn number(range: RangeInclusive<u64>) -> impl Fn(&str) -> Parsed<u64> {
    move |text| units::number(text, &range)
}

/// Returns a parser like [`number`], for a `usize`.
pub(super) fn count(range: RangeInclusive<u64>) -> impl Fn(&str) -> Parsed<usize> {
    move |text| Ok(usize::try_from(units::number(text, &range)?).unwrap_or(usize::MAX))
}

/// Parses the SHA-256 of a token, as `sha256sum` prints it.
pub(super) fn token_sha256(text: &str) -> Parsed<TokenHash> {
    let remedy = "give the 64 digits that `tr -d '\\n' <admin.token | sha256sum` prints";
    let Some(hash) = sha256(text).map(TokenHash) else {
        return Err(ValueError::new("it is not a SHA-256 in hexadecimal", remedy));
    };
    // The command prints this hash if the file is missing, and every client knows that token.
    if hash == token_hash(b"") {
        return Err(ValueError::new("it is the SHA-256 of an empty token", remedy));
    }
    Ok(hash)
}

/// Parses 64 hexadecimal digits.
fn sha256(text: &str) -> Option<[u8; 32]> {
    HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok()?.try_into().ok()
}

pub(super) fn requirement(text: &str) -> Parsed<Requirement> {
    match text {
        "required" => Ok(Requirement::Required),
        "optional" => Ok(Requirement::Optional),
        _ => {
            Err(ValueError::new("it is neither required nor optional", "give required or optional"))
        }
    }
}

pub(super) fn socket_address(text: &str) -> Parsed<SocketAddr> {
    let error = |_| ValueError::new("it is not ip:port", "give for example 127.0.0.1:7101");
    text.parse().map_err(error)
}

pub(super) fn source_address(text: &str) -> Parsed<IpAddr> {
    let remedy = "give an address of this machine, such as 10.0.0.1, or remove the setting";
    match text.parse::<IpAddr>() {
        Ok(address) if !address.is_unspecified() && !address.is_multicast() => Ok(address),
        Ok(_) => Err(ValueError::new("it cannot be the source of connections", remedy)),
        Err(_) => Err(ValueError::new("it is not an IP address", remedy)),
    }
}

/// Parses a list that is separated by commas, and skips empty items.
fn list<T>(text: &str, item: impl Fn(&str) -> Parsed<T>) -> Parsed<Vec<T>> {
    text.split(',').map(str::trim).filter(|text| !text.is_empty()).map(item).collect()
}

pub(super) fn host_names(text: &str) -> Parsed<Vec<String>> {
    list(text, |name| {
        if name.contains([':', '/', ' ']) {
            let remedy = "give names without scheme and port, as kv.example";
            return Err(ValueError::new(format!("{name:?} is not a host name"), remedy));
        }
        Ok(name.to_owned())
    })
}

pub(super) fn origins(text: &str) -> Parsed<Vec<String>> {
    let remedy = "name each origin with its scheme and without a path, as https://app.example";
    list(text, |text| {
        let error = || ValueError::new(format!("{text:?} is not the origin of a web page"), remedy);
        origin(text).ok_or_else(error)
    })
}

/// Returns an origin as browsers write it: in lower case, without the usual port.
fn origin(text: &str) -> Option<String> {
    let text = text.to_ascii_lowercase();
    let (scheme, address) = text.split_once("://")?;
    let usual_port = match scheme {
        "http" => ":80",
        "https" => ":443",
        _ => return None,
    };
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.:[]".contains(c);
    if address.is_empty() || !address.chars().all(is_allowed) {
        return None;
    }
    Some(format!("{scheme}://{}", address.trim_suffix(usual_port)))
}

pub(super) fn backup_place(text: &str) -> Parsed<Location> {
    match Location::parse(OsStr::new(text)) {
        Ok(Location::Directory(directory)) if directory.is_relative() => Err(ValueError::new(
            "it is a relative directory",
            "give its path from / on, the same at all nodes",
        )),
        Ok(place) => Ok(place),
        Err(_) => Err(ValueError::new(
            "it is not a backup location",
            "give a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX",
        )),
    }
}

pub(super) fn backup_interval(text: &str) -> Parsed<Duration> {
    interval(with_unit(text)?, BACKUP_EVERY_MIN, "give for example 30m or 24h")
}

pub(super) fn finalization_delay(text: &str) -> Parsed<Option<Duration>> {
    duration_or_never(with_unit(text)?)
}

/// Refuses a plain number for a duration after which data is deleted, or a step cannot be undone.
fn with_unit(text: &str) -> Parsed<&str> {
    require_unit(text)
        .map_err(|_no_unit| ValueError::new("it has no unit", "give for example 30m, 24h or 7d"))
}

fn interval(text: &str, least: Duration, examples: &str) -> Parsed<Duration> {
    match units::duration(text) {
        Ok(interval) if interval >= least => Ok(interval),
        Ok(_) => Err(ValueError::new("it is too short", format!("give at least {least:?}"))),
        Err(_) => Err(ValueError::new("it is not a duration", examples)),
    }
}

/// Parses the namespaces and addresses of etcd's API.
pub(super) fn etcd_listeners(text: &str) -> Parsed<Vec<(String, SocketAddr)>> {
    let remedy = "give a namespace and an address, as etcd=127.0.0.1:2379";
    let listeners = list(text, |text| {
        let error = || ValueError::new(format!("{text:?} is not NAME=IP:PORT"), remedy);
        let (name, address) = text.split_once('=').ok_or_else(error)?;
        tetrarch_placement::check_namespace_name(name)
            .map_err(|error| ValueError::new(error, remedy))?;
        Ok((name.to_owned(), address.parse().map_err(|_malformed| error())?))
    })?;
    let addresses: BTreeSet<&SocketAddr> =
        listeners.iter().map(|(_, address)| address).collect_btree();
    if addresses.len() < listeners.len() {
        return Err(ValueError::new(
            "it names an address twice",
            "give each namespace its own port",
        ));
    }
    Ok(listeners)
}

/// Parses namespaces, each with a URL.
pub(super) fn etcd_urls(text: &str) -> Parsed<Vec<(String, String)>> {
    let remedy = "give a namespace and a URL, as etcd=https://kv.example:2379";
    list(text, |text| {
        let error = || ValueError::new(format!("{text:?} is not NAME=URL"), remedy);
        let (name, url) = text.split_once('=').ok_or_else(error)?;
        Ok((name.to_owned(), url.trim_end_matches('/').to_owned()))
    })
}

pub(super) fn etcd_request_size(text: &str) -> Parsed<usize> {
    let bytes = BYTES.parse(text, &(1024..=ETCD_REQUEST_BYTES_MAX as u64))?;
    Ok(usize::try_from(bytes).unwrap_or(usize::MAX))
}

pub(super) fn etcd_age(text: &str) -> Parsed<Option<Duration>> {
    // etcd says `never` with a time of 0.
    let is_zero = text.trim_end_matches(['s', 'm', 'h']) == "0";
    let text = if is_zero { "never" } else { with_unit(text)? };
    duration_or_never(text)?.map(|_| etcd_interval(text)).transpose()
}

pub(super) fn etcd_interval(text: &str) -> Parsed<Duration> {
    interval(text, crate::limits::ETCD_INTERVAL_MIN, "give for example 5s or 10m")
}

pub(super) fn zone(text: &str) -> Parsed<String> {
    match check_node_zone(text) {
        Ok(()) => Ok(text.to_owned()),
        Err(reason) => Err(ValueError::new("no node can have this zone", reason)),
    }
}

pub(super) fn duration_or_zero(text: &str) -> Parsed<Duration> {
    let error = |_| ValueError::new("it is not a time", "give a time such as 5s, or 0s");
    units::duration_or_zero(text).map_err(error)
}

pub(super) fn duration_or_never(text: &str) -> Parsed<Option<Duration>> {
    if text == "never" {
        return Ok(None);
    }
    let error = |_| ValueError::new("it is not a time", "give a time such as 24h, or never");
    units::duration(text).map(Some).map_err(error)
}

/// Parses the idle time after which a group is quiesced; `None` means never.
pub(super) fn idle_time(text: &str) -> Parsed<Option<Duration>> {
    let is_digits = text.bytes().all(|byte| byte.is_ascii_digit());
    let has_unit = text.ends_with(char::is_alphabetic) && parse_duration(text).is_ok();
    match text {
        // YAML reads `on` and `off` as booleans.
        "on" | "true" => Ok(Some(QUIESCE_AFTER)),
        "off" | "false" => Ok(None),
        _ if is_digits || has_unit => units::duration_in(MS, 50..=3_600_000)(text).map(Some),
        _ => Err(ValueError::new("it is not on, off or a number", "give on, off or milliseconds")),
    }
}

/// Parses the size of a log segment, and rounds it up to whole MiB: the log needs whole sectors.
pub(super) fn segment_size(text: &str) -> Parsed<u64> {
    Ok(MIB.parse(text, &(SEGMENT_MIB_MIN..=1024))?.next_multiple_of(MIB.factor))
}

pub(super) fn log_format(text: &str) -> Parsed<LogFormat> {
    match text {
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        _ => Err(ValueError::new("there is no such format", "give text or json")),
    }
}

pub(super) fn log_filter(text: &str) -> Parsed<String> {
    let text = log_targets::with_package_targets(text);
    let levels = ["off", "error", "warn", "info", "debug", "trace"];
    let is_one_word = !text.contains(['=', ',', ':']);
    if (is_one_word && !levels.contains(&text.as_str()))
        || tracing_subscriber::EnvFilter::try_new(&text).is_err()
    {
        return Err(ValueError::new(
            "it is neither a level nor a list of directives",
            "give off, error, warn, info, debug or trace, or for example info,tetrarch::peer=debug",
        ));
    }
    Ok(text)
}
