//! `tetrarch bench`: measures clusters, and compares the latency and lost writes of the modes.
//!
//! Promises: results go to standard output, as a table or as JSON; progress goes to standard error.
//! The exit code is 1 when verification found a wrong value: results of a store that breaks its
//! guarantees, or of a load generator that miscounts, must not count as valid.

pub(super) mod compare;
pub(super) mod elections;
mod flags;
pub(super) mod growth;
pub(super) mod kv;
pub(super) mod load;
pub(super) mod peer;
mod progress;
pub(super) mod record;
pub(super) mod replay;
pub(super) mod report;
pub(super) mod scale;
pub(super) mod security;
mod sites;
mod suite;
mod table;
mod ttl;
mod work_directory;

use clap::Subcommand;

use super::stopped;
use super::{CommandError, duration, print};
use tetrarch_bench::results::Run;
use tetrarch_runtime::Env;
use tetrarch_runtime::descriptors::Descriptors;

/// The kinds of measurement.
#[derive(Debug, Subcommand)]
pub(super) enum BenchCommand {
    /// Measures single-key PUT and GET in a closed loop, in the namespace `bench-kv`.
    ///
    /// The namespace is created if it is missing, and stays afterwards with the written keys: `ns
    /// delete bench-kv` removes it.
    Kv(kv::KvArgs),
    /// Runs and verifies one workload in a new namespace of a running cluster.
    Load(load::LoadArgs),
    /// Compares the latency and lost writes of the consistency modes, on a temporary local cluster.
    Compare(compare::CompareArgs),
    /// Measures latency at each of three sites and throughput on hot keys, on a temporary local cluster.
    Sites(sites::SitesArgs),
    /// Compares Tetrarch with another store, measured in turn on this machine.
    #[command(subcommand)]
    Peer(peer::PeerCommand),
    /// Counts leader elections under full load, on a temporary local cluster.
    Elections(elections::ElectionsArgs),
    /// Measures scaling by groups, value size, connections and keys, on a temporary local cluster.
    Growth(growth::GrowthArgs),
    /// Measures memory use, CPU time and expiry of keys with a TTL, on a temporary local cluster.
    Ttl(ttl::TtlArgs),
    /// Measures CPU per write on the busiest of 3, 6 and 9 nodes, compared with etcd.
    Scale(scale::ScaleArgs),
    /// Measures the overhead of token authentication and TLS, on a temporary local cluster.
    Security(security::SecurityArgs),
    /// Records the requests of a live namespace to a file, without values.
    Record(record::RecordArgs),
    /// Replays a recording in each mode, on a temporary local cluster.
    Replay(replay::ReplayArgs),
    /// Regenerates the HTML report from saved results.
    Report(report::ReportArgs),
}

/// Runs the chosen measurement.
pub(super) async fn run(command: BenchCommand, env: &Env) -> Result<(), CommandError> {
    Descriptors::raise();
    match command {
        BenchCommand::Kv(args) => kv::run(args, env).await,
        BenchCommand::Load(args) => load::run(args, env).await,
        BenchCommand::Compare(args) => compare::run(args, env).await,
        BenchCommand::Sites(args) => sites::run(args, env).await,
        BenchCommand::Peer(command) => peer::run(command, env).await,
        BenchCommand::Elections(args) => elections::run(args, env).await,
        BenchCommand::Growth(args) => growth::run(args, env).await,
        BenchCommand::Ttl(args) => ttl::run(args, env).await,
        BenchCommand::Scale(args) => scale::run(args, env).await,
        BenchCommand::Security(args) => security::run(args, env).await,
        BenchCommand::Record(args) => record::run(args, env).await,
        BenchCommand::Replay(args) => replay::run(args, env).await,
        BenchCommand::Report(args) => report::run(&args),
    }
}

/// Tells the user when this program was built without optimization. Called before a measurement.
fn note_debug_build() {
    if cfg!(debug_assertions) {
        print::note(
            "This binary was built without optimization, which adds milliseconds to each request and lowers \
             the throughput. For representative figures, use `cargo build --release`.",
        );
    }
}

/// Fails when reads returned a wrong value.
fn fail_on_wrong_reads(reads: u64) -> Result<(), CommandError> {
    match reads {
        0 => Ok(()),
        _ => Err(CommandError::failed(format!("{reads} reads returned a wrong value"))),
    }
}

/// Fails when a run has no results or failed its verification.
fn fail_on_invalid_runs(runs: &[Run]) -> Result<(), CommandError> {
    let bad: Vec<String> = runs
        .iter()
        .filter_map(|run| match &run.trouble {
            Some(trouble) => Some(format!("{}: {trouble}", run.name)),
            None if run.verified.wrong > 0 => Some(format!(
                "{}: {} of {} checked values are wrong: {}",
                run.name,
                run.verified.wrong,
                run.verified.checked,
                run.verified.examples.join("; ")
            )),
            None => None,
        })
        .collect();
    if bad.is_empty() { Ok(()) } else { Err(CommandError::failed(bad.join("\n"))) }
}

/// The command line that repeats this measurement.
fn command_line() -> String {
    std::env::args().skip(1).fold("tetrarch".to_owned(), |line, word| format!("{line} {word}"))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(subcommand)]
        command: BenchCommand,
    }

    /// Returns the parsed arguments as text.
    fn parse(line: &str) -> Option<String> {
        let line = Line::try_parse_from(["bench"].into_iter().chain(line.split(' '))).ok()?;
        Some(format!("{:#?}", line.command))
    }

    #[test]
    fn sizes_are_bytes_or_have_a_unit() {
        for flag in [
            "kv --value-size",
            "load --value-size",
            "peer etcd --value-size",
            "security --value-size",
            "record --bytes",
        ] {
            let with = |size: &str| parse(&format!("{flag} {size}"));
            assert!(with("4096").unwrap().contains(": 4096,"), "{flag}");
            assert_eq!(with("4KiB"), with("4096"), "{flag}");
            assert_eq!(with("+4096"), with("4096"), "{flag}");
            assert_eq!(with("4x"), None, "{flag}");
        }
    }
}
