//! What all commands have in common: aliases, examples, connection flags and suggestions.
//!
//! Why it exists: people type what etcdctl, consul and the shell have taught them. These rules are applied to
//! the whole tree of commands, so a new command follows them too.
//!
//! Promises: the arguments after a command's name are never reordered. An empty environment variable counts as
//! unset.

use std::ffi::{OsStr, OsString};
use std::sync::LazyLock;

use clap::builder::Resettable;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgMatches, Args, Command, CommandFactory};

use super::key::NamespaceArgs;
use super::{Cli, ConnectionArgs, examples, habits};

/// The heading in `--help` of the flags that say how to reach the cluster.
pub const CONNECTION_HEADING: &str = "Connection options";

/// The default of `--ns`. clap's own `env` would count as a given flag, and conflict with a positional name.
static NAMESPACE: LazyLock<Option<OsString>> =
    LazyLock::new(|| std::env::var_os("TETRARCH_NS").filter(|name| !name.is_empty()));

/// Returns the namespace of a command that needs one only with certain flags, and so has no default for `--ns`.
pub(super) fn default_namespace() -> String {
    NAMESPACE.as_deref().map_or("default".into(), OsStr::to_string_lossy).into_owned()
}

/// Returns all commands with their help, regardless of the environment.
pub fn command() -> Command {
    let connection = ConnectionArgs::augment_args(Command::new("connection"));
    with_conventions(Cli::command(), "tetrarch", &connection)
}

fn aliases(path: &str) -> &'static [&'static str] {
    match path.split(' ').skip(1).collect::<Vec<_>>().as_slice() {
        [.., "list"] => &["ls"],
        [.., "delete"] => &["del", "rm", "remove"],
        [.., "remove"] => &["rm"],
        ["kv", "scan"] | ["auth", "show"] => &["ls", "list"],
        ["kv", "put"] => &["set"],
        ["ns" | "lease", "get"] => &["show"],
        ["ns", "set"] => &["update"],
        ["lease", "grant"] => &["create"],
        ["lease", "revoke"] => &["del", "rm", "delete"],
        ["cluster", "move"] => &["mv"],
        ["ns"] => &["namespace"],
        ["serve"] => &["server"],
        ["completions"] => &["completion"],
        _ => &[],
    }
}

fn with_conventions(command: Command, path: &str, connection: &Command) -> Command {
    let command = command.visible_aliases(aliases(path));
    if command.has_subcommands() {
        return command.mut_subcommands(|below| {
            let path = format!("{path} {}", below.get_name());
            with_conventions(below, &path, connection)
        });
    }
    let is_client = flag(&command, "endpoint").is_some();
    command.after_help(examples::help(path)).mut_args(|arg| match arg.get_long() {
        Some("endpoint") => with_plural(arg).help_heading(CONNECTION_HEADING),
        Some(name) if is_client && flag(connection, name).is_some() => {
            arg.help_heading(CONNECTION_HEADING)
        }
        Some("yes") => arg.short('y'),
        _ if has_default_namespace(&arg) => {
            let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
            arg.help(format!("{help} [env: TETRARCH_NS]"))
        }
        _ => arg,
    })
}

fn with_plural(endpoint: Arg) -> Arg {
    endpoint.visible_alias("endpoints")
}

/// Commands such as `ns delete` and `backup restore` have no default, and must not get one from the environment.
fn has_default_namespace(arg: &Arg) -> bool {
    arg.get_long() == Some("ns") && !arg.get_default_values().is_empty()
}

/// Finds a flag by its name or an alias, without the dashes.
fn flag<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    let mut args = command.get_arguments();
    args.find(|arg| arg.get_long_and_visible_aliases().is_some_and(|all| all.contains(&name)))
}

fn with_environment(command: Command) -> Command {
    // A script or unit file that clears a setting writes `NAME=`.
    let is_empty = |name: &OsStr| std::env::var_os(name).is_some_and(|value| value.is_empty());
    command
        .mut_args(|arg| match NAMESPACE.as_deref() {
            Some(name) if has_default_namespace(&arg) => arg.default_value(name),
            _ if arg.get_env().is_some_and(is_empty) => arg.env(Resettable::Reset),
            _ => arg,
        })
        .mut_subcommands(with_environment)
}

/// Parses a command line, which begins with the name of the binary.
pub(super) fn parse(words: impl Iterator<Item = OsString>) -> Result<ArgMatches, clap::Error> {
    let root = with_environment(command());
    let (mut words, chosen, rest) = split_at_command(&root, words);
    let typed: Vec<&str> = rest.iter().map_while(|word| word.to_str()).collect();
    let suggestions =
        typed.first().map(|name| paths_to(chosen, &name.to_lowercase())).unwrap_or_default();
    let habit =
        habits::command_for(&typed).filter(|_| matches!(chosen.get_name(), "tetrarch" | "kv"));
    words.extend(rest);
    root.try_get_matches_from(words).map_err(|mut error| {
        if error.kind() == ErrorKind::InvalidSubcommand && !suggestions.is_empty() {
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(suggestions));
        }
        habits::add_hint(&mut error, habit);
        error
    })
}

/// Returns the words that name a command, that command, and its arguments. These include the connection flags,
/// `--ns` and `--json` from before the name: as global flags of clap, commands that ignore them would accept them.
fn split_at_command(
    root: &Command,
    words: impl Iterator<Item = OsString>,
) -> (Vec<OsString>, &Command, Vec<OsString>) {
    let movable =
        NamespaceArgs::augment_args(Command::new("flags")).mut_arg("endpoints", with_plural);
    let mut words = words.peekable();
    let (mut named, mut chosen, mut rest) = (Vec::from_iter(words.next()), root, Vec::new());
    while chosen.has_subcommands() {
        let word = words.peek().and_then(|word| word.to_str()).unwrap_or_default();
        let name = word.strip_prefix("--").and_then(|rest| rest.split('=').next());
        if let Some(below) = chosen.find_subcommand(word) {
            chosen = below;
            named.extend(words.next());
        } else if let Some(arg) = name.and_then(|name| flag(&movable, name)) {
            let has_next = arg.get_action().takes_values() && !word.contains('=');
            rest.extend(words.by_ref().take(1 + usize::from(has_next)));
        } else {
            // No command will run. The help or the error is about this word, not about the flags.
            rest.clear();
            break;
        }
    }
    rest.extend(words);
    (named, chosen, rest)
}

/// Returns the commands of this name or alias at any depth, such as `kv get` for `get`.
fn paths_to(command: &Command, name: &str) -> Vec<String> {
    let mut paths = Vec::from_iter(command.find_subcommand(name).map(|_| name.to_owned()));
    for below in command.get_subcommands() {
        let found = paths_to(below, name).into_iter();
        paths.extend(found.map(|path| format!("{} {path}", below.get_name())));
    }
    paths
}

#[cfg(test)]
pub(crate) mod tests;
