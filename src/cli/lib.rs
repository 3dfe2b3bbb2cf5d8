//! The command line: arguments, the chosen command, its exit code.
//!
//! Why it exists: operators and scripts use the cluster through these commands. Users get tables
//! and messages that say what to do next; with `--json` scripts get one JSON document (or one per
//! line). Progress and notes go to standard error.
//!
//! Promises: the exit codes are stable: 0 success; 1 failed and certainly not applied; 2 wrong
//! usage or settings; 3 the outcome is unknown; 4 not found; 5 the write took effect, but on fewer
//! nodes than requested, or its result could not be written; 6 a data directory is damaged.
//!
//! Relies on: [`tetrarch_client`] for all requests to the cluster. The server is only a function
//! that runs a [`Config`], which `main` passes in.

mod archive;
mod auth;
mod backup;
mod bench;
mod bridge;
mod cert;
mod cluster;
mod cluster_grid;
mod confirm;
mod connection;
mod deadline_clock;
mod dev;
mod documents;
mod error;
mod etcd;
mod eventual;
mod examples;
mod expire;
mod export;
mod habits;
mod history;
mod homes;
mod import;
mod import_target;
mod init;
mod input;
mod inspect;
mod journal;
mod json_stream;
mod key;
mod kv;
mod lease;
pub mod limits;
mod lines;
mod lists;
mod load;
mod lock;
mod mode_switch;
mod namespace_export;
mod namespaces;
mod omissions;
mod other_cluster;
mod other_stores;
mod output;
mod print;
mod quote;
mod readmit;
mod record_end;
mod record_ops;
mod records;
mod recover;
mod resume;
mod rollback;
mod scan;
mod secret;
mod serve;
mod signals;
mod source;
mod step_progress;
mod survey;
mod syntax;
mod top;
mod tsv;
mod txn_batch;
mod verify;
mod watch_command;
mod watch_status;

use std::error::Error;
use std::pin::Pin;
use std::process::ExitCode;

use clap::{FromArgMatches, Parser, Subcommand};

use self::connection::ConnectionArgs;
use self::error::{CommandError, advice};
use self::signals::stopped;
use tetrarch_config::Config;
use tetrarch_config::units::duration;
use tetrarch_runtime::{Env, planted};

#[derive(Debug, Parser)]
#[command(name = "tetrarch", version = planted::version())]
#[command(about = examples::INTRODUCTION, after_help = examples::EXIT_CODES)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs one node.
    Serve(Box<serve::ServeArgs>),
    /// Runs a local cluster of child processes, for development and tests.
    Dev(dev::DevArgs),
    /// Creates the cluster secret, from which nodes get TLS and tokens, and the credentials that follow from it.
    #[command(subcommand)]
    Secret(secret::SecretCommand),
    /// Writes the settings, certificates and credentials of a cluster whose nodes have separate keys.
    Init(init::InitArgs),
    /// Reads and writes keys, one or many.
    #[command(subcommand)]
    Kv(KvCommand),
    /// Creates, shows, changes and deletes namespaces.
    #[command(subcommand)]
    Ns(namespaces::NsCommand),
    /// Creates, lists, renews and revokes leases.
    #[command(subcommand)]
    Lease(lease::LeaseCommand),
    /// Runs a command while holding a lock.
    Lock(lock::LockArgs),
    /// Lists the locks that are held.
    Locks(lists::LocksArgs),
    /// Creates a certificate authority (CA), and TLS certificates for nodes and clients.
    #[command(subcommand)]
    Cert(cert::CertCommand),
    /// Shows the limits that the server enforces.
    Limits(namespaces::ClusterArgs),
    /// Prints the completion script for a shell.
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Shows the status and health of the cluster, and manages its nodes and settings.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Creates, verifies and restores backups, including point-in-time recovery.
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Migrates data from or to etcd.
    #[command(subcommand)]
    Etcd(etcd::EtcdCommand),
    /// Checks and shows the data directory of a stopped node. Read-only, and needs no cluster.
    Inspect(inspect::InspectArgs),
    /// Disaster recovery: creates a new cluster from the surviving nodes after a permanent loss of
    /// quorum.
    ///
    /// It first reports which writes may be missing, and asks for confirmation. The old directories are
    /// never changed.
    Recover(recover::RecoverArgs),
    /// Lets a node whose data directory was wrongly refused start again. Its peers check it anew.
    Readmit(readmit::ReadmitArgs),
    /// Manages authentication: users, roles, permissions and tokens.
    #[command(subcommand)]
    Auth(auth::AuthCommand),
    /// Runs benchmarks, and compares the latency and lost writes of the consistency modes.
    #[command(subcommand)]
    Bench(bench::BenchCommand),
}

#[derive(Debug, Subcommand)]
enum KvCommand {
    /// Prints the value of a key, or all keys with a prefix.
    Get(kv::GetArgs),
    /// Prints the approximate time until a key expires, or `never`.
    Ttl(key::KeyArgs),
    /// Sets or removes the TTL of a key, and keeps its value.
    Expire(expire::ExpireArgs),
    /// Writes a key.
    Put(kv::PutArgs),
    /// Deletes a key, or all keys with a prefix.
    Delete(kv::DeleteArgs),
    /// Updates a value atomically on the server, without reading it first.
    Patch(kv::PatchArgs),
    /// Adds to a counter.
    Add(eventual::AddArgs),
    /// Adds elements to a CRDT set in an eventual namespace.
    SetAdd(eventual::ElementArgs),
    /// Removes elements from a CRDT set in an eventual namespace.
    SetRemove(eventual::ElementArgs),
    /// Lists keys and values in key order.
    Scan(scan::ScanArgs),
    /// Counts keys.
    Count(scan::CountArgs),
    /// Watches keys, and prints each change or runs a command.
    Watch(scan::WatchArgs),
    /// Lists the versions of a key, the newest first.
    History(history::HistoryArgs),
    /// Takes a key, or all keys with a prefix, back to an earlier time.
    Rollback(rollback::RollbackArgs),
    /// Changes several keys in one transaction.
    Txn(txn_batch::TxnArgs),
    /// Executes many operations, one per line.
    Batch(txn_batch::BatchArgs),
    /// Lists the busiest keys and key prefixes, by requests and by bytes.
    Top(top::TopArgs),
    /// Writes many keys from a file or standard input.
    Import(import::ImportArgs),
    /// Writes all keys, or those listed in a file, to standard output.
    Export(export::ExportArgs),
    /// Compares the keys of an imported file or of an import's journal with those at each endpoint.
    Verify(verify::VerifyArgs),
}

pub use serve::{CheckNode, RejectedNode, WrongSettings};
pub use syntax::{CONNECTION_HEADING, command};

/// Runs a node until it is stopped. A pointer, not a type parameter: otherwise the compiler would
/// compile all commands once more, in the package that calls [`run`].
pub type ServeNode = fn(Config) -> Pin<Box<dyn Future<Output = Result<(), Box<dyn Error>>>>>;

/// Runs the command that the arguments name.
pub fn run(serve: ServeNode, check: CheckNode) -> ExitCode {
    if let Some(result) = lock::run_as_helper() {
        return result.map_or_else(|error| report(&error, false), |()| ExitCode::SUCCESS);
    }
    let matches = match syntax::parse(std::env::args_os()) {
        Ok(matches) => matches,
        Err(error) if error.use_stderr() => return print::usage_error(&error),
        // Help or the version was requested.
        Err(help) => {
            print::help(&help);
            return print::written()
                .map_or_else(|lost| report(&lost, false), |()| ExitCode::SUCCESS);
        }
    };
    let cli = match Cli::from_arg_matches(&matches) {
        Ok(cli) => cli,
        Err(error) => return print::usage_error(&error),
    };
    // The command that a lock or a watch runs keeps the user's umask. Certificates and reports are for others too.
    if !matches!(
        cli.command,
        Command::Lock(_) | Command::Kv(KvCommand::Watch(_)) | Command::Cert(_) | Command::Bench(_)
    ) {
        tetrarch_runtime::private_files::create_for_owner_only();
    }
    let config = match &cli.command {
        Command::Serve(args) => match serve::settings(args) {
            Ok(config) => config,
            Err(error) => return report(&error, false),
        },
        _ => None,
    };
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if let Some(threads) = config.as_ref().and_then(|config| config.worker_threads) {
        builder.worker_threads(threads);
    }
    let runtime = match builder.enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            let error = CommandError::failed(format!("cannot start the async runtime: {error}"));
            return report(&error, wants_json(&matches));
        }
    };
    connection::set_json_notes(wants_json(&matches));
    let result = runtime.block_on(async {
        let env = Env::system();
        match (cli.command, config) {
            (Command::Serve(args), Some(config)) => serve::run(&args, config, serve, check).await,
            (command, _) => {
                signals::end_process_1_on_signals(&env.tasks, wants_json(&matches));
                let purpose = output::Purpose::of(&matches);
                Box::pin(purpose.run(run_client(command, &env))).await
            }
        }
    });
    // A blocking read of standard input must not delay the exit.
    runtime.shutdown_background();
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => report(&error, wants_json(&matches)),
    }
}

/// Whether the chosen command has the flag `--json`.
fn wants_json(matches: &clap::ArgMatches) -> bool {
    let is_set = matches.try_get_one::<bool>("json").ok().flatten().copied().unwrap_or(false);
    is_set || matches.subcommand().is_some_and(|(_, below)| wants_json(below))
}

/// Runs a command other than `serve`.
async fn run_client(command: Command, env: &Env) -> Result<(), CommandError> {
    match command {
        Command::Serve(_) => {
            serve::print_config();
            Ok(())
        }
        Command::Dev(args) => dev::run(args, env).await,
        Command::Secret(command) => secret::run(command),
        Command::Init(args) => init::run(&args, env),
        Command::Kv(command) => run_kv(command, env).await,
        Command::Ns(command) => namespaces::run(command, env).await,
        Command::Lease(command) => lease::run(command, env).await,
        Command::Lock(args) => lock::run(args, env).await,
        Command::Locks(args) => lists::locks(args, env).await,
        Command::Cert(command) => cert::run(command, env),
        Command::Limits(cluster) => namespaces::limits(cluster, env).await,
        Command::Completions { shell } => {
            let mut text = Vec::new();
            clap_complete::generate(shell, &mut syntax::command(), "tetrarch", &mut text);
            print::bytes(&text);
            Ok(())
        }
        Command::Cluster(command) => cluster::run(command, env).await,
        Command::Etcd(command) => etcd::run(command, env).await,
        Command::Backup(command) => backup::run(command, env).await,
        Command::Inspect(args) => inspect::run(args, env).await,
        Command::Readmit(args) => readmit::run(&args),
        Command::Recover(args) => recover::run(args, env).await,
        Command::Auth(command) => auth::run(command, env).await,
        Command::Bench(command) => bench::run(command, env).await,
    }
}

async fn run_kv(command: KvCommand, env: &Env) -> Result<(), CommandError> {
    match command {
        KvCommand::Get(args) => kv::get(args, env).await,
        KvCommand::Ttl(args) => kv::ttl(args, env).await,
        KvCommand::Expire(args) => expire::run(args, env).await,
        KvCommand::Put(args) => kv::put(args, env).await,
        KvCommand::Delete(args) => kv::delete(args, env).await,
        KvCommand::Patch(args) => kv::patch(args, env).await,
        KvCommand::Add(args) => eventual::add(args, env).await,
        KvCommand::SetAdd(args) => eventual::set_add(args, env).await,
        KvCommand::SetRemove(args) => eventual::set_remove(args, env).await,
        KvCommand::Scan(args) => scan::scan(args, env).await,
        KvCommand::Count(args) => scan::count(args, env).await,
        KvCommand::Watch(args) => scan::watch(args, env).await,
        KvCommand::History(args) => history::list(args, env).await,
        KvCommand::Rollback(args) => rollback::run(args, env).await,
        KvCommand::Txn(args) => txn_batch::txn(args, env).await,
        KvCommand::Batch(args) => txn_batch::batch(args, env).await,
        KvCommand::Top(args) => top::run(args, env).await,
        KvCommand::Import(args) => import::run(args, env).await,
        KvCommand::Export(args) => export::export(args, env).await,
        KvCommand::Verify(args) => verify::verify(args, env).await,
    }
}

fn report(error: &CommandError, as_json: bool) -> ExitCode {
    print_failure(error, as_json);
    ExitCode::from(error.code)
}

fn print_failure(error: &CommandError, as_json: bool) {
    match (error.text.is_empty(), as_json) {
        (true, _) => {}
        (false, false) => print::error(&error.text),
        (false, true) => {
            print::note(serde_json::json!({"error": error.text, "exit": error.code}));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::try_parse_from(line.split(' '))
    }

    #[test]
    fn documented_commands_are_accepted() {
        for line in [
            "tetrarch kv get --read 250ms --json k",
            "tetrarch kv get --key64 Li4",
            "tetrarch inspect --ns orders --group 3 --prefix x --json /data",
            "tetrarch recover --from /a --from /b --data-dir /c --node 4 --yes --json",
            "tetrarch kv put --if-absent --ttl 30s k v",
            "tetrarch kv put --if-match \"1-2\" --lease 00aa --content-type text/plain k v",
            "tetrarch kv patch --add -5 k",
            "tetrarch kv patch k --merge {}",
            "tetrarch kv scan --prefix a/ --reverse --limit 5 --keys-only --delimiter / --json",
            "tetrarch kv watch --prefix a --since start --initial --prev --kinds put,delete",
            "tetrarch kv add --ns visits home -5",
            "tetrarch kv add --ns visits home -5 --ack 2 --quiet",
            "tetrarch kv set-add --ns members club ada bob",
            "tetrarch kv set-remove --ns members club ada",
            "tetrarch kv put --ns notes --context AQ --ack 2 k v",
            "tetrarch ns create --mode eventual --type lww --topology ring notes",
            "tetrarch ns switch --to eventual --type lww --topology ring notes",
            "tetrarch ns set --topology {\"hub\":1} notes",
            "tetrarch ns conflicts --ns notes --prefix a",
            "tetrarch ns conflicts --ns notes --totals",
            "tetrarch ns convergence --ns notes --json",
            "tetrarch ns convergence --ns notes --pass 1",
            "tetrarch ns receipt --ns notes k 1-00000001-7.9",
            "tetrarch ns restore --ns notes k 1-00000001-7.9",
            "tetrarch ns conflicts notes --prefix a",
            "tetrarch ns convergence notes",
            "tetrarch ns receipt notes k 1-00000001-7.9",
            "tetrarch ns restore notes k 1-00000001-7.9",
            "tetrarch ns get --ns notes",
            "tetrarch ns create --ns notes --mode eventual --type lww",
            "tetrarch ns set --ns notes --no-quota",
            "tetrarch ns switch --ns notes --check --to linearizable",
            "tetrarch ns delete --ns notes --yes",
            "tetrarch ns export --ns notes notes.copy",
            "tetrarch ns import --ns notes notes.copy",
            "tetrarch ns bridge --ns notes --to http://a:1",
            "tetrarch ns export notes --since AQ notes.copy",
            "tetrarch ns export notes --since-of http://127.0.0.1:7201 -",
            "tetrarch ns import notes notes.copy --json",
            "tetrarch ns bridge notes --to http://a:1,http://b:2 --to-ns more --interval 5s --once",
            "tetrarch kv txn file",
            "tetrarch kv batch - --quiet --idempotency-key b",
            "tetrarch kv txn --idempotency-key t file",
            "tetrarch kv export --prefix a",
            "tetrarch ns create --ordered --quota 100 --history 0s orders",
            "tetrarch ns set --no-quota orders",
            "tetrarch lease keep-alive 00aa",
            "tetrarch lock job --ns x --wait 5s -- make -j 2",
            "tetrarch lock --get job",
            "tetrarch auth require --user root",
            "tetrarch auth set-role --rule orders/eu/:read,write --rule logs-*:all clerk",
            "tetrarch auth set-user ann --role clerk --role admin",
            "tetrarch auth create-token --ttl 720h --label ci ann",
            "tetrarch limits --json",
            "tetrarch limits --endpoint https://a:1 --ca-file c --cert-file d --key-file e",
            "tetrarch cert ca certs",
            "tetrarch cert node 1 --host a,10.0.0.1 --host b certs",
            "tetrarch cert client ada certs --days 30",
            "tetrarch completions zsh",
            "tetrarch bench kv --batch 100",
            "tetrarch bench load --mode lww-ack2 --workload ycsb-f --rate 500 --keys 10",
            "tetrarch bench load --connections 64 --reads 0.9 --json",
            "tetrarch bench compare --quick --modes lww,linearizable --rtt-ms 0,80 --out x",
            "tetrarch bench compare --plan --faults partition --times 3",
        ] {
            parse(line).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }

    #[test]
    fn invalid_arguments_are_refused() {
        for line in [
            "tetrarch kv patch k",
            "tetrarch kv patch --add 1 --max 2 k",
            "tetrarch kv put --if-absent --if-match x k v",
            "tetrarch kv put --ttl 1s --lease 00aa k v",
            "tetrarch cert node 0 --host a certs",
            "tetrarch cert node 1 certs",
            "tetrarch limits --cert-file c",
            "tetrarch lock job",
            "tetrarch lock --get job -- true",
            "tetrarch kv watch --kinds puts",
            "tetrarch kv scan --limit 0",
            "tetrarch kv set-add --ns members club",
            "tetrarch ns create --topology star notes",
            "tetrarch ns export notes --since AQ --since-of http://a:1 notes.copy",
            "tetrarch ns bridge notes",
            "tetrarch ns get",
            "tetrarch ns get --ns notes notes",
            "tetrarch ns export notes.copy",
            "tetrarch ns receipt --ns notes notes k 1-00000001-7.9",
            "tetrarch bench load --mode eventual",
            "tetrarch bench load --connections 5 --rate 5",
        ] {
            parse(line).unwrap_err();
        }
    }

    #[test]
    fn round_trip_times_may_have_a_unit() {
        assert_eq!(
            ["0", "80", "80ms", "0.2s"].map(tetrarch_config::units::duration_ms),
            [0, 80, 80, 200].map(Ok)
        );
        Cli::try_parse_from(["tetrarch", "bench", "compare", "--rtt-ms", "0,80ms"]).unwrap();
    }

    #[test]
    fn flags_accept_units_within_their_bounds() {
        for line in [
            "tetrarch kv put --ttl 1h30m --timeout 1.5s k v",
            "tetrarch ns set --quota 1GiB --key-bytes 1KiB --value-bytes 1MB --history 1d orders",
            "tetrarch cluster set --replace-after 1d --copy-mib-per-s 1GiB",
            "tetrarch backup create --limit 100MB /backups",
            "tetrarch cert client ada certs --days 36h",
        ] {
            Cli::try_parse_from(line.split(' ')).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
        for line in [
            "tetrarch kv put --ttl 0s k v",
            "tetrarch cluster set --copy-mib-per-s 1KiB",
            "tetrarch backup create --limit 0 /backups",
            "tetrarch cert client ada certs --days 3651",
        ] {
            Cli::try_parse_from(line.split(' ')).unwrap_err();
        }
    }
}
