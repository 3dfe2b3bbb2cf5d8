//! Tests of the forms in which people type commands.

use clap::FromArgMatches;

use super::*;

/// Returns the commands that can be run, each with the words that name it.
pub(crate) fn leaves(command: &Command, path: &str) -> Vec<(String, Command)> {
    if !command.has_subcommands() {
        return vec![(path.trim().to_owned(), command.clone())];
    }
    let of = |below: &Command| leaves(below, &format!("{path} {}", below.get_name()));
    command.get_subcommands().flat_map(of).collect()
}

/// Returns all that a line means, or what is printed instead.
fn meaning(line: &str) -> Result<String, String> {
    let words = ["tetrarch"].into_iter().chain(line.split(' ')).map(OsString::from);
    let matches = parse(words).map_err(|error| error.to_string())?;
    Ok(format!("{:?}", Cli::from_arg_matches(&matches).unwrap()))
}

#[test]
fn the_arguments_are_well_formed() {
    command().debug_assert();
}

#[test]
fn habitual_forms_mean_the_same() {
    for (typed, same) in [
        ("kv ls", "kv scan"),
        ("kv del k", "kv delete k"),
        ("kv set k v", "kv put k v"),
        ("namespace rm -y a", "ns delete --yes a"),
        ("backup ls dir", "backup list dir"),
        ("cluster rm 4", "cluster remove 4"),
        ("lease rm 00aa", "lease revoke 00aa"),
        ("kv get k --endpoints a:1,b:2", "kv get --endpoint a:1 --endpoint b:2 k"),
        ("--endpoints=a:1 bench load", "bench load --endpoint a:1"),
        ("--endpoints-only kv --timeout 1 get k", "kv get --endpoints-only --timeout 1 k"),
        ("--ns kv --json kv put k -1", "kv put --ns kv --json k -1"),
        ("--ca-file c lock l -- a --ns b", "lock --ca-file c l -- a --ns b"),
        ("kv put --if-match 3-4 k v", "kv put --if-match \"3-4\" k v"),
        ("kv rm --if-match 3-4,\"3-5\" k", "kv delete --if-match \"3-4\",\"3-5\" k"),
    ] {
        assert_eq!(meaning(typed).unwrap(), meaning(same).unwrap(), "{typed}");
    }
}

#[test]
fn mistakes_get_the_right_advice() {
    for (typed, advice) in [
        ("get k", "'kv get', 'ns get'"),
        ("put k v", "exists: 'kv put'"),
        ("--endpoint a:1 del k", "'kv del'"),
        ("status", "'cluster status'"),
        ("clustr status", "'cluster'"),
        ("--endpoint a:1 dev", "unexpected argument '--endpoint'"),
        ("--endpoint", "Usage:"),
        ("lease grant 60 --ttl 5", "cannot be used with"),
        ("ns set orders --history 7", "needs a unit"),
        ("cluster set --replace-after 15", "needs a unit"),
        ("backup archive --backup-every 1 /backups", "needs a unit"),
    ] {
        let error = meaning(typed).unwrap_err();
        assert!(error.contains(advice), "{typed}: {error}");
    }
}

#[test]
fn habits_of_other_tools_get_only_the_right_hint() {
    for (typed, hint) in [
        ("kv get p --prefix --keys-only", "kv scan --keys-only"),
        ("kv get k --cacert=c", "--ca-file"),
        ("--cacert c get k", "--ca-file"),
        ("kv get k -w json", "--json"),
        ("version", "--version"),
        ("member list", "cluster status"),
        ("--endpoints a:1 endpoint health", "cluster health"),
        ("snapshot save f", "backup create"),
        ("kv keys *", "kv scan --keys-only"),
        ("kv incr k", "kv patch --add 1"),
        ("EXPIRE k 5", "kv expire KEY DURATION"),
        ("kv persist k", "kv expire KEY none"),
    ] {
        let error = meaning(typed).unwrap_err();
        let tips: Vec<_> = error.lines().filter(|line| line.contains("tip:")).collect();
        assert!(matches!(tips[..], [tip] if tip.contains(hint)), "{typed}: {error}");
    }
}

#[test]
fn help_opens_with_how_to_start_and_ends_with_exit_codes() {
    for flag in ["-h", "--help"] {
        let help = meaning(flag).unwrap_err();
        let places = ["New here?", "Commands:", "Options:", "Exit codes:"]
            .map(|text| help.find(text).unwrap());
        assert!(places.is_sorted(), "{help}");
    }
}

#[test]
fn no_hidden_command_can_be_suggested() {
    // clap suggests and completes hidden commands too, so there must be none.
    assert!(leaves(&command(), "").iter().all(|(_, leaf)| !leaf.is_hide_set()));
    assert!(!meaning("give-terminal").unwrap_err().contains(crate::lock::terminal::HELPER));
}

#[test]
fn connection_flags_are_listed_last() {
    let mut clients = leaves(&command(), "");
    clients.retain(|(_, leaf)| flag(leaf, "endpoint").is_some());
    assert!(clients.len() > 50);
    for (path, mut leaf) in clients {
        let help = leaf.render_help().to_string();
        let (own, last) = help.split_once(CONNECTION_HEADING).unwrap();
        assert!(own.contains("--help") && !own.contains("--token-file <"), "{path}: {help}");
        assert!(last.contains("--endpoint <") && last.contains("--token-file <"), "{path}");
    }
}

/// Splits a line as a shell does, up to a redirection. Examples use only single quotes.
fn shell_words(line: &str) -> Vec<OsString> {
    let mut is_quoted = false;
    let words = line.split(|c| {
        is_quoted ^= c == '\'';
        c == ' ' && !is_quoted
    });
    words.take_while(|word| *word != ">").map(|word| word.replace('\'', "").into()).collect()
}

#[test]
fn every_command_has_examples_that_parse() {
    let mut shown = 0;
    for (path, leaf) in leaves(&command(), "tetrarch") {
        let help = leaf.get_after_help().unwrap().to_string();
        let lines: Vec<_> = help.lines().map(str::trim).filter(|l| l.starts_with(&path)).collect();
        assert!(!lines.is_empty(), "{path} has no example");
        shown += lines.len();
        for line in lines {
            parse(shell_words(line).into_iter()).unwrap_or_else(|error| panic!("{line}: {error}"));
            assert!(line.len() <= 98, "the help would wrap {line}");
        }
    }
    assert_eq!(shown, examples::all().count(), "an example belongs to no command");
}
