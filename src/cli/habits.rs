//! Hints for the commands and flags of etcdctl and redis-cli that have another name here.
//!
//! Why it exists: clap suggests by spelling, which turns `--cacert` into `--cert-file`.

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// The first words of a foreign command, with ours. The first match counts.
const COMMANDS: &[(&str, &str)] = &[
    ("version", "tetrarch --version"),
    ("member add", "tetrarch serve --join ADDRESS"),
    ("member remove", "tetrarch cluster remove NODE"),
    ("member", "tetrarch cluster status"),
    ("endpoint health", "tetrarch cluster health"),
    ("endpoint hashkv", "tetrarch cluster verify"),
    ("endpoint", "tetrarch cluster status"),
    ("alarm", "tetrarch cluster health"),
    ("move-leader", "tetrarch cluster drain NODE"),
    ("snapshot restore", "tetrarch backup restore"),
    ("snapshot status", "tetrarch backup verify"),
    ("snapshot", "tetrarch backup create"),
    ("user", "tetrarch auth"),
    ("role", "tetrarch auth"),
    ("ping", "tetrarch cluster health"),
    ("info", "tetrarch cluster status"),
    ("keys", "tetrarch kv scan --keys-only PREFIX"),
    ("dbsize", "tetrarch kv count"),
    ("exists", "tetrarch kv get KEY"),
    ("incr", "tetrarch kv patch --add 1 KEY"),
    ("incrby", "tetrarch kv patch --add N KEY"),
    ("decr", "tetrarch kv patch --add -1 KEY"),
    ("decrby", "tetrarch kv patch --add -N KEY"),
    ("append", "tetrarch kv patch --append TEXT KEY"),
    ("setex", "tetrarch kv put --ttl DURATION KEY VALUE"),
    ("setnx", "tetrarch kv put --if-absent KEY VALUE"),
    ("expire", "tetrarch kv expire KEY DURATION"),
    ("pexpire", "tetrarch kv expire KEY 500ms"),
    ("persist", "tetrarch kv expire KEY none"),
    ("sadd", "tetrarch kv set-add KEY ELEMENT"),
    ("srem", "tetrarch kv set-remove KEY ELEMENT"),
];

/// Foreign flags, with what to use.
const FLAGS: &[(&str, &str)] = &[
    ("--keys-only", "tetrarch kv scan --keys-only PREFIX"),
    ("--count-only", "tetrarch kv count PREFIX"),
    ("--from-key", "tetrarch kv scan --start KEY"),
    ("--cacert", "--ca-file"),
    ("--cert", "--cert-file"),
    ("--key", "--key-file"),
    ("--user", "--token-file"),
    ("--password", "--token-file"),
    ("--command-timeout", "--timeout"),
    ("--dial-timeout", "--timeout"),
    ("-w", "--json"),
    ("--write-out", "--json"),
];

/// Returns our command for the words of a foreign one, in any case.
pub(super) fn command_for(words: &[&str]) -> Option<&'static str> {
    let typed = format!("{} ", words.join(" ").to_lowercase());
    let found = COMMANDS.iter().find(|(foreign, _)| typed.starts_with(&format!("{foreign} ")));
    found.map(|(_, ours)| *ours)
}

/// Replaces clap's suggestions if the error is about a foreign flag, or about a command that stands for `command`.
pub(super) fn add_hint(error: &mut clap::Error, command: Option<&'static str>) {
    let hint = match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (ErrorKind::InvalidSubcommand, _) => command,
        (ErrorKind::UnknownArgument, Some(ContextValue::String(flag))) => {
            FLAGS.iter().find(|(foreign, _)| foreign == flag).map(|(_, ours)| *ours)
        }
        _ => None,
    };
    let Some(hint) = hint else { return };
    error.remove(ContextKind::SuggestedSubcommand);
    error.remove(ContextKind::SuggestedArg);
    error.insert(
        ContextKind::Suggested,
        ContextValue::StyledStrs(vec![format!("use '{hint}'").into()]),
    );
}
