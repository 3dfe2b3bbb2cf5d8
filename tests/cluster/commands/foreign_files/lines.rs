//! Finds the arguments that take a path, and builds a command line that uses each.

use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use clap::{Arg, Command, value_parser};
use tetrarch_bench::results::{Report, VERSION};
use tetrarch_bench::results_file::write_report;
use tetrarch_cli::CONNECTION_HEADING;

use self::Until::{Exit, NodeRuns, Prints};
use crate::support::command::tetrarch;

/// For how long a command runs before it is stopped.
#[derive(Clone, Copy, Debug)]
pub(super) enum Until {
    Exit,
    Prints(&'static str),
    /// Until it has started a node below the path.
    NodeRuns,
}

/// The other arguments of a command, or of those of its arguments whose names begin so. The first match counts, and a
/// command without one has none. The path takes the place of the same flag or of `NAME:value`, or else comes last.
const LINES: &[(&str, &str, Until)] = &[
    (
        "serve --tls-",
        "{serve} --tls-cert=certs/node-1.pem --tls-key=certs/node-1-key.pem --tls-ca=certs/ca.pem",
        Prints("a scheduled backup"),
    ),
    (
        "serve --etcd-",
        "{serve} --tls-cert=certs/node-1.pem --tls-key=certs/node-1-key.pem --tls-ca=certs/ca.pem --etcd-listen=etcd=127.0.0.1:{next_port}",
        Prints("a scheduled backup"),
    ),
    ("serve ", "{serve}", Prints("a scheduled backup")),
    ("dev ", "--nodes=1 --secure --base-port={port}", Prints("Ctrl-C stops it")),
    ("secret credentials ", "FILE:cluster.secret", Exit),
    ("limits --secret-file", "--endpoint=https://{address} --timeout=100ms", Exit),
    ("init ", "--local 127.0.0.1:{port}", Exit),
    ("kv put ", "key", Exit),
    ("kv import ", "FILE:records.ndjson", Exit),
    (
        "ns export --other-",
        "notes out --since-of=https://{address} --other-cert-file=certs/client-ann.pem --other-key-file=certs/client-ann-key.pem",
        Exit,
    ),
    ("ns export ", "notes", Exit),
    ("ns import ", "notes", Exit),
    (
        "ns bridge ",
        "notes --once --to=https://{address} --other-cert-file=certs/client-ann.pem --other-key-file=certs/client-ann-key.pem",
        Exit,
    ),
    ("cert node ", "1 --host=localhost", Exit),
    ("cert client ", "ann", Exit),
    (
        "limits ",
        "--endpoint=https://{address} --timeout=100ms --cert-file=certs/client-ann.pem --key-file=certs/client-ann-key.pem",
        Exit,
    ),
    ("backup archive ", "--json", Prints("\"backup\"")),
    ("backup prune ", "--keep=1", Exit),
    (
        "etcd copy --from-",
        "copy --from=https://{address} --from-cert-file=certs/client-ann.pem --from-key-file=certs/client-ann-key.pem --from-user=ann --from-password-file=password",
        Exit,
    ),
    (
        "etcd copy --to-",
        "etcd --to=https://{address} --to-cert-file=certs/client-ann.pem --to-key-file=certs/client-ann-key.pem --to-user=ann --to-password-file=password",
        Exit,
    ),
    ("inspect ", "--ns=notes DIR:stopped", Exit),
    ("recover ", "--yes --from=stopped --data-dir=recovered", Exit),
    ("auth create-token ", "ann", Exit),
    ("bench compare ", "--modes=lww --workloads=cart --rtt-ms=0 --faults=none --nodes=2", NodeRuns),
    ("bench sites --other", "--phases=write --duration=100ms --rtt-ms=0", Exit),
    ("bench peer ", "--etcd=./etcd", NodeRuns),
    ("bench scale --out", "--no-etcd --nodes=1", NodeRuns),
    ("bench record ", "--duration=100ms", Exit),
    ("bench replay ", "FILE:trace.ndjson --modes=lww --rtt-ms=0 --nodes=2", NodeRuns),
    ("bench report ", "DIR|FILE:results", Exit),
    ("bench ", "", NodeRuns),
];

/// A node that says when it runs, since it then tries a backup.
const SERVE: &str =
    "--data-dir=data --listen=127.0.0.1:{port} --backup-to={scratch}/backups --backup-every=1s";

/// The commands that must run on the path before.
const PREPARATIONS: &[(&str, &[&str])] = &[
    ("cert node", &["cert ca"]),
    ("cert client", &["cert ca"]),
    ("backup prune", &["backup create --endpoint={address}", "backup create --endpoint={address}"]),
];

/// Takes the place of etcd, which not every machine has, as far as its data directory goes.
const ETCD: &str = r#"#!/bin/sh
[ "$1" = --version ] && exec echo etcd Version
mkdir -p "$4" && : > "$4/identity" && exec sleep 600
"#;

const TRACE: &str = r#"{"trace":1,"namespace":"n","nodes":[1],"mode":"lww","began_ms":5,"hashed":false}
{"op":"put","at_us":5000,"took_us":1,"node":1,"key":"a","bytes":1,"status":201,"outcome":"ok"}
{"op":"put","at_us":2005000,"took_us":1,"node":1,"key":"a","bytes":1,"status":200,"outcome":"ok"}
"#;

/// Writes the files that [`LINES`] names.
pub(super) async fn write_inputs(directory: &Path) {
    for (name, text) in [
        ("records.ndjson", "{\"key\":\"a\",\"value\":\"b\"}\n"),
        ("password", "password\n"),
        ("cluster.secret", "0123456789abcdef0123456789abcdef\n"),
        ("trace.ndjson", TRACE),
        ("etcd", ETCD),
    ] {
        fs::write(directory.join(name), text).unwrap();
    }
    for name in ["etcd", "cluster.secret"] {
        fs::set_permissions(directory.join(name), fs::Permissions::from_mode(0o700)).unwrap();
    }
    let report = Report { version: VERSION, ..Report::default() };
    write_report(&directory.join("results"), &report).unwrap();
    let certs = directory.join("certs");
    for line in ["cert ca", "cert node 1 --host=127.0.0.1", "cert client ann"] {
        let words: Vec<&str> = line.split(' ').chain(certs.to_str()).collect();
        assert!(tetrarch(&words).await.success, "{line}");
    }
}

/// An argument that takes a path.
pub(super) struct Subject {
    pub(super) command: String,
    /// The flag with its dashes, or the name of a positional value.
    argument: String,
    has_endpoint: bool,
    line: &'static str,
    pub(super) until: Until,
}

impl Subject {
    pub(super) fn name(&self) -> String {
        format!("{} {}", self.command, self.argument)
    }

    /// Returns whether the directory of a node is this command's own.
    pub(super) fn uses_node_directory(&self) -> bool {
        self.name() == "serve --data-dir"
    }

    /// Returns whether the line is known not to reach the path. `init` only writes it into the settings, and `dev` reads
    /// the token only for a running cluster with regions.
    pub(super) fn ignores_path(&self) -> bool {
        ["init --backup-to", "dev --token-file"].contains(&self.name().as_str())
    }

    /// Returns the command lines that come first.
    pub(super) fn preparations(&self, path: &Path, address: &str) -> Vec<Vec<String>> {
        let found = PREPARATIONS.iter().find(|(command, _)| *command == self.command);
        let mut all = Vec::new();
        for line in found.map_or(&[][..], |(_, lines)| lines) {
            let line = line.replace("{address}", address);
            all.push(line.split(' ').chain(path.to_str()).map(str::to_owned).collect());
        }
        all
    }

    /// Returns the command line, for a cluster at `address` and with two free ports from `port` on.
    pub(super) fn words(
        &self,
        path: &Path,
        scratch: &Path,
        address: &str,
        port: u16,
    ) -> Vec<String> {
        let mut line = format!("{} {}", self.command, self.line.replace("{serve}", SERVE));
        if self.has_endpoint && !line.contains("--endpoint=") {
            line.push_str(" --endpoint={address}");
        }
        let line = line.replace("{address}", address).replace("{port}", &port.to_string());
        let line = line.replace("{next_port}", &(port + 1).to_string());
        let line = line.replace("{scratch}", scratch.to_str().unwrap());
        let mut words = Vec::new();
        for word in line.split_whitespace() {
            let is_positional = word.starts_with(char::is_uppercase);
            match word.split_once(if is_positional { ':' } else { '=' }) {
                Some((name, _)) if name == self.argument => {}
                Some((_, value)) if is_positional => words.push(value.to_owned()),
                _ => words.push(word.to_owned()),
            }
        }
        if self.argument.starts_with("--") {
            words.push(self.argument.clone());
        }
        words.push(path.display().to_string());
        words
    }
}

/// Returns all arguments that take a path. Those that say how to reach the cluster are the same for all commands, and
/// are tried with one.
pub(super) fn subjects() -> Vec<Subject> {
    let mut subjects = Vec::new();
    collect(&tetrarch_cli::command(), "", &mut subjects);
    for (start, ..) in LINES {
        let is_used = subjects.iter().any(|subject| subject.name().starts_with(start));
        assert!(is_used, "no argument of `{start}` is known to take a path");
    }
    subjects
}

fn collect(command: &Command, name: &str, subjects: &mut Vec<Subject>) {
    for below in command.get_subcommands() {
        collect(below, format!("{name} {}", below.get_name()).trim_start(), subjects);
    }
    let has_endpoint = command.get_arguments().any(|arg| arg.get_long() == Some("endpoint"));
    for arg in command.get_arguments().filter(|arg| takes_path(arg)) {
        if arg.get_help_heading() == Some(CONNECTION_HEADING) && name != "limits" {
            continue;
        }
        let argument = arg.get_long().map_or_else(|| value_name(arg), |flag| format!("--{flag}"));
        let full_name = format!("{name} {argument}");
        let row = LINES.iter().find(|(start, ..)| full_name.starts_with(start));
        let (_, line, until) = row.copied().unwrap_or(("", "", Exit));
        subjects.push(Subject { command: name.to_owned(), argument, has_endpoint, line, until });
    }
}

fn value_name(arg: &Arg) -> String {
    let given = arg.get_value_names().and_then(<[_]>::first);
    given.map_or_else(|| arg.get_id().as_str().to_uppercase(), ToString::to_string)
}

/// The settings of `serve` are texts for clap, so the name of the value counts as well as its type.
fn takes_path(arg: &Arg) -> bool {
    let name = value_name(arg);
    let parsed = arg.get_value_parser().type_id();
    let has_path_type =
        parsed == value_parser!(PathBuf).type_id() || parsed == value_parser!(OsString).type_id();
    let has_path_name =
        name.split(['|', '_']).any(|word| ["FILE", "DIR", "PATH", "LOCATION"].contains(&word));
    // Keys, values and the words of a command are bytes, as paths are.
    let is_other = ["KEY", "VALUE", "PREFIX", "COMMAND", "NAME"].contains(&name.as_str());
    arg.get_action().takes_values() && (has_path_name || (has_path_type && !is_other))
}
