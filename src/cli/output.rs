//! The behaviour of a command whose standard output cannot be written.
//!
//! Promises: a command whose result was not written completely never exits with code 0, unless the
//! reader closed the pipe. A streaming command ends as soon as its output has no reader. A command
//! that changes data completes, and then reports that the change was made.

use std::path::Path;

use clap::{ArgMatches, FromArgMatches};

use super::key::NameAndFile;
use super::{CommandError, print};

/// The purpose of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Writes records for as long as there are any.
    Stream,
    /// Reads and prints a result.
    Read,
    /// Changes data, whether or not its result is read.
    Change,
}

/// The purpose of each command, by its name.
const PURPOSES: &[(&str, Purpose)] = &[
    // Only `--print-config`: a node has its own end.
    ("serve", Purpose::Read),
    ("dev", Purpose::Read),
    ("secret create", Purpose::Change),
    ("secret credentials", Purpose::Change),
    ("init", Purpose::Change),
    ("kv get", Purpose::Read),
    ("kv ttl", Purpose::Read),
    ("kv expire", Purpose::Change),
    ("kv put", Purpose::Change),
    ("kv delete", Purpose::Change),
    ("kv patch", Purpose::Change),
    ("kv add", Purpose::Change),
    ("kv set-add", Purpose::Change),
    ("kv set-remove", Purpose::Change),
    ("kv scan", Purpose::Stream),
    ("kv count", Purpose::Read),
    ("kv watch", Purpose::Stream),
    ("kv history", Purpose::Stream),
    ("kv rollback", Purpose::Change),
    ("kv txn", Purpose::Change),
    ("kv batch", Purpose::Change),
    ("kv top", Purpose::Read),
    ("kv import", Purpose::Change),
    ("kv export", Purpose::Stream),
    ("kv verify", Purpose::Read),
    ("ns list", Purpose::Read),
    ("ns get", Purpose::Read),
    ("ns create", Purpose::Change),
    ("ns set", Purpose::Change),
    ("ns delete", Purpose::Change),
    ("ns switch", Purpose::Change),
    ("ns abort-restore", Purpose::Change),
    ("ns conflicts", Purpose::Stream),
    ("ns convergence", Purpose::Read),
    ("ns receipt", Purpose::Read),
    ("ns restore", Purpose::Change),
    ("ns export", Purpose::Read),
    ("ns import", Purpose::Change),
    ("ns bridge", Purpose::Change),
    ("backup archive", Purpose::Read),
    ("backup create", Purpose::Read),
    ("backup list", Purpose::Read),
    ("backup verify", Purpose::Read),
    ("backup prune", Purpose::Change),
    ("backup restore", Purpose::Change),
    ("etcd copy", Purpose::Change),
    ("inspect", Purpose::Stream),
    ("readmit", Purpose::Change),
    ("recover", Purpose::Change),
    ("lease grant", Purpose::Change),
    ("lease list", Purpose::Stream),
    ("lease keys", Purpose::Stream),
    ("locks", Purpose::Stream),
    ("lease get", Purpose::Read),
    ("lease renew", Purpose::Change),
    ("lease keep-alive", Purpose::Change),
    ("lease revoke", Purpose::Change),
    // When it runs another command, it writes nothing itself.
    ("lock", Purpose::Read),
    ("cert ca", Purpose::Change),
    ("cert node", Purpose::Change),
    ("cert client", Purpose::Change),
    ("limits", Purpose::Read),
    ("completions", Purpose::Read),
    ("auth require", Purpose::Change),
    ("auth open", Purpose::Change),
    ("auth show", Purpose::Read),
    ("auth whoami", Purpose::Read),
    ("auth set-role", Purpose::Change),
    ("auth delete-role", Purpose::Change),
    ("auth set-user", Purpose::Change),
    ("auth delete-user", Purpose::Change),
    ("auth create-token", Purpose::Change),
    ("auth revoke-token", Purpose::Change),
    ("cluster status", Purpose::Stream),
    ("cluster health", Purpose::Read),
    ("cluster verify", Purpose::Read),
    ("cluster replace", Purpose::Change),
    ("cluster remove", Purpose::Change),
    ("cluster cancel-removal", Purpose::Change),
    ("cluster drain", Purpose::Change),
    ("cluster undrain", Purpose::Change),
    ("cluster move", Purpose::Change),
    ("cluster explain", Purpose::Read),
    ("cluster check-scale", Purpose::Read),
    ("cluster set", Purpose::Change),
    ("cluster ceiling", Purpose::Change),
    ("cluster finalize", Purpose::Change),
    ("bench kv", Purpose::Read),
    ("bench load", Purpose::Read),
    ("bench compare", Purpose::Read),
    ("bench sites", Purpose::Read),
    ("bench peer etcd", Purpose::Read),
    ("bench peer etcd-api", Purpose::Read),
    ("bench elections", Purpose::Read),
    ("bench growth", Purpose::Read),
    ("bench ttl", Purpose::Read),
    ("bench scale", Purpose::Read),
    ("bench security", Purpose::Read),
    ("bench record", Purpose::Read),
    ("bench replay", Purpose::Read),
    ("bench report", Purpose::Read),
];

impl Purpose {
    /// The purpose of the chosen command.
    pub(super) fn of(matches: &ArgMatches) -> Self {
        let (mut words, mut chosen) = (Vec::new(), matches);
        while let Some((word, below)) = chosen.subcommand() {
            words.push(word);
            chosen = below;
        }
        let is_set = |flag| matches!(chosen.try_get_one::<bool>(flag), Ok(Some(true)));
        let is_to_stdout = || {
            let operands = NameAndFile::from_arg_matches(chosen);
            operands.is_ok_and(|operands| operands.get().1 == Path::new("-"))
        };
        match words.join(" ").as_str() {
            // With `--json` it only writes one line for each transfer.
            "ns bridge" if is_set("json") => Self::Stream,
            "ns export" if is_to_stdout() => Self::Stream,
            "kv get" if chosen.contains_id("prefix") => Self::Stream,
            "kv rollback" if is_set("dry_run") => Self::Read,
            "ns switch" if is_set("check") => Self::Read,
            "ns switch" if !chosen.contains_id("to") && !is_set("cancel") => Self::Read,
            "cluster ceiling" if !chosen.contains_id("bytes") && !is_set("remove") => Self::Read,
            "cluster set" if !super::cluster::is_change(chosen) => Self::Read,
            name => PURPOSES.iter().find(|(known, _)| *known == name).map_or(Self::Read, |p| p.1),
        }
    }

    /// Runs a command and handles a loss of standard output according to its purpose.
    pub(super) async fn run(
        self,
        command: impl Future<Output = Result<(), CommandError>>,
    ) -> Result<(), CommandError> {
        let done = if self == Self::Stream {
            tokio::select! {
                biased;
                () = print::lost() => Ok(()),
                done = command => done,
            }
        } else {
            command.await
        };
        match (done, print::written()) {
            (Ok(()), Err(lost)) if self == Self::Change => Err(CommandError {
                code: CommandError::APPLIED,
                text: format!("it took effect, but {}", lost.text),
            }),
            (Ok(()), written) => written,
            (Err(failure), Err(lost)) if failure.text != lost.text => {
                Err(CommandError { text: format!("{}\n{}", failure.text, lost.text), ..failure })
            }
            (failed, _) => failed,
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::super::Cli;
    use super::*;
    use crate::syntax::tests::leaves;

    #[test]
    fn every_command_has_a_purpose() {
        let mut found: Vec<_> = leaves(&Cli::command(), "").into_iter().map(|it| it.0).collect();
        found.sort_unstable();
        let mut known: Vec<_> = PURPOSES.iter().map(|(words, _)| (*words).to_owned()).collect();
        known.sort_unstable();
        assert_eq!(found, known);
    }

    #[test]
    fn a_flag_can_change_the_purpose() {
        for (line, purpose) in [
            ("tetrarch ns switch carts", Purpose::Read),
            ("tetrarch ns switch carts --to eventual --check", Purpose::Read),
            ("tetrarch ns switch carts --to eventual", Purpose::Change),
            ("tetrarch ns switch carts --cancel", Purpose::Change),
            ("tetrarch ns bridge carts --to http://a:1 --json", Purpose::Stream),
            ("tetrarch ns bridge carts --to http://a:1", Purpose::Change),
            ("tetrarch ns export carts carts.copy", Purpose::Read),
            ("tetrarch ns export carts -", Purpose::Stream),
            ("tetrarch ns export --ns carts -", Purpose::Stream),
            ("tetrarch ns export --ns carts carts.copy", Purpose::Read),
            ("tetrarch kv watch", Purpose::Stream),
            ("tetrarch kv get a/ --prefix", Purpose::Stream),
        ] {
            let matches = Cli::command().try_get_matches_from(line.split(' ')).unwrap();
            assert_eq!(Purpose::of(&matches), purpose, "{line}");
        }
    }
}
