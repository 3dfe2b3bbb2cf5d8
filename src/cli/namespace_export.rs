//! `tetrarch ns export|import|bridge`: transfers eventual namespaces between clusters, by file or
//! directly.
//!
//! Promises: a file with the requested name exists only when it contains the complete export, and it replaces only
//! an earlier export. A file has idempotency records unless its receiver cannot decode them.

use std::io::Write;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use clap::{Args, Subcommand};
use futures_util::{Stream, StreamExt};
use serde_json::json;
use tokio::fs::File;
use tokio::io::AsyncRead;
use tokio_util::io::ReaderStream;

use super::key::NameAndFile;
use super::namespaces::ClusterArgs;
use super::other_cluster::{self, OtherClusterArgs};
use super::{CommandError, bridge, print};
use tetrarch_client::{Client, ClientError, Copy};
use tetrarch_eventual::export::{ExportFormatError, RequestFilter};
use tetrarch_runtime::Env;
use tetrarch_runtime::own_files::{FileKind, NewFile};
use tetrarch_wire::ImportView;

/// Bytes read from a file at a time.
const READ_BYTES: usize = 256 * 1024;

/// An export, which a later one may replace.
pub(super) const EXPORT_FILE: FileKind =
    FileKind { name: "an export", has_mark: |head| head.starts_with("TTRCOPY") };

#[derive(Debug, Subcommand)]
pub(super) enum CopyCommand {
    /// Exports an eventual namespace to a file, or only the writes that another replica lacks.
    Export(ExportArgs),
    /// Imports an export of a namespace of the same type, from any node of any cluster.
    #[command(override_usage = "tetrarch ns import [OPTIONS] <NAME> <FILE>")]
    Import {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Also accepts an export of another namespace of the same cluster, and gives the writes new
        /// ids if theirs are taken.
        #[arg(long)]
        as_new: bool,
        /// Confirms that the source was merged with this namespace before, if the node cannot verify that. Also
        /// accepts an addition that would bring back the deleted part of a counter.
        #[arg(long, conflicts_with = "as_new")]
        same_source: bool,
        /// Confirms that the source was never merged with this namespace, so its writes get new ids.
        #[arg(long, conflicts_with_all = ["as_new", "same_source"])]
        different_source: bool,
        #[command(flatten)]
        operands: NameAndFile,
    },
    /// Replicates an eventual namespace between two clusters, both ways, until it is stopped.
    Bridge(bridge::BridgeArgs),
}

#[derive(Debug, Args)]
#[command(override_usage = "tetrarch ns export [OPTIONS] <NAME> <FILE>")]
pub(super) struct ExportArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Omits the writes that this version vector covers (`KV-Vector`, or the output of an import).
    #[arg(long, value_name = "VECTOR", conflicts_with = "since_of")]
    since: Option<String>,
    /// Leaves out the writes that the node at URL, in another cluster, has in its namespace of the
    /// same name.
    #[arg(long, value_name = "URL")]
    since_of: Option<String>,
    /// Is refused, with the reason.
    #[arg(long, hide = true)]
    old_format: bool,
    #[command(flatten)]
    other: OtherClusterArgs,
    #[command(flatten)]
    operands: NameAndFile,
}

pub(super) async fn run(command: CopyCommand, env: &Env) -> Result<(), CommandError> {
    match command {
        CopyCommand::Export(args) => export(args, env).await,
        CopyCommand::Import { cluster, as_new, same_source, different_source, operands } => {
            let (ns, file) = operands.get();
            let client = cluster.connection.client(env)?;
            let chunks = chunks(&file).await?;
            let takes_requests = client.exports_requests().await;
            let damage = Arc::new(OnceLock::new());
            let chunks = if takes_requests.map_err(|error| CommandError::write(&error))? {
                chunks.left_stream()
            } else {
                without_requests(chunks, Arc::clone(&damage)).right_stream()
            };
            let imported = match as_new {
                true => client.import_copy_as_new(&ns, chunks).await,
                false if same_source || different_source => {
                    client.import_ambiguous_copy(&ns, same_source, chunks).await
                }
                false => client.import_copy(&ns, chunks).await,
            };
            let imported = imported.map_err(|error| {
                with_alternative(CommandError::write(&error), &error, "import", &ns)
            });
            if let Some(damage) = damage.get() {
                let text = format!("{} cannot be imported: {damage}", file.display());
                let code = imported.err().map_or(CommandError::FAILED, |error| error.code);
                return Err(CommandError { code, text });
            }
            let imported = imported?;
            show(&imported, cluster.json);
            check_applied(&imported)
        }
        CopyCommand::Bridge(args) => bridge::run(args, env).await,
    }
}

async fn export(args: ExportArgs, env: &Env) -> Result<(), CommandError> {
    if args.old_format {
        return Err(CommandError::usage(
            "--old-format is not supported, since such a file can give counters wrong values: omit it, and import \
             the file into a cluster of release 0.6.0 or newer",
        ));
    }
    let connection = &args.cluster.connection;
    let (ns, target) = args.operands.get();
    let mut receiver_takes_requests = true;
    let since = match (args.since, &args.since_of) {
        (None, Some(endpoint)) => {
            let clients = args.other.clients(connection, std::slice::from_ref(endpoint), env)?;
            let other = clients.first().expect("each endpoint has a client");
            let failed = |error| CommandError::failed(other_cluster::error_text(endpoint, &error));
            let vector = other.vector(&ns).await.map_err(failed)?.vector;
            receiver_takes_requests = other.exports_requests().await.map_err(failed)?;
            Some(vector)
        }
        (since, _) => since,
    };
    let client: Client = connection.client(env)?;
    let has_requests = receiver_takes_requests
        && client.exports_requests().await.map_err(|error| CommandError::read(&error))?;
    let copy = client.export_copy(&ns, since.as_deref(), has_requests).await;
    let copy =
        copy.map_err(|error| with_alternative(CommandError::read(&error), &error, "export", &ns))?;
    let bytes = if target == Path::new("-") {
        print_all(copy).await?
    } else {
        let failed = |error| CommandError::file("written", &target, &error);
        let mut file = EXPORT_FILE.create(&target).map_err(failed)?;
        let bytes = write_all_to(copy, &mut file, &target).await?;
        file.finish().map_err(failed)?;
        bytes
    };
    if args.cluster.json {
        print::note(json!({"bytes": bytes}));
    } else {
        print::note(format!("{bytes} bytes"));
    }
    Ok(())
}

/// Drops the idempotency records, for a cluster that cannot decode them. A damaged file ends at the damage, which is
/// stored in `damage`. The node then refuses it as cut off, and says whether it has applied a part.
fn without_requests(
    chunks: impl Stream<Item = std::io::Result<Bytes>>,
    damage: Arc<OnceLock<ExportFormatError>>,
) -> impl Stream<Item = std::io::Result<Bytes>> {
    chunks.scan(RequestFilter::default(), move |filter, chunk| {
        let converted = match chunk.map(|chunk| filter.push(&chunk)) {
            Ok(Ok(converted)) => Some(Ok(converted)),
            Ok(Err(error)) => {
                damage.get_or_init(|| error);
                None
            }
            Err(unreadable) => Some(Err(unreadable)),
        };
        std::future::ready(converted)
    })
}

/// Adds the equivalent command to the error when the namespace is not eventual.
fn with_alternative(
    command_error: CommandError,
    error: &ClientError,
    what: &str,
    ns: &str,
) -> CommandError {
    if error.code() != Some("mode_unsupported") {
        return command_error;
    }
    let alternative = format!("use `tetrarch kv {what} --ns {ns}` for a linearizable namespace");
    CommandError { text: format!("{}\n{alternative}", command_error.text), ..command_error }
}

async fn print_all(mut copy: Copy) -> Result<u64, CommandError> {
    let mut bytes = 0;
    while let Some(chunk) = copy.next().await.map_err(|error| CommandError::read(&error))? {
        print::bytes(&chunk);
        bytes += u64::try_from(chunk.len()).unwrap_or(u64::MAX);
    }
    Ok(bytes)
}

async fn write_all_to(mut copy: Copy, to: &mut NewFile, path: &Path) -> Result<u64, CommandError> {
    let mut bytes = 0;
    while let Some(chunk) = copy.next().await.map_err(|error| CommandError::read(&error))? {
        to.write_all(&chunk).map_err(|error| CommandError::file("written", path, &error))?;
        bytes += u64::try_from(chunk.len()).unwrap_or(u64::MAX);
    }
    Ok(bytes)
}

async fn chunks(
    path: &Path,
) -> Result<impl Stream<Item = std::io::Result<Bytes>> + Send + 'static, CommandError> {
    let file: Box<dyn AsyncRead + Send + Unpin> = if path == Path::new("-") {
        Box::new(tokio::io::stdin())
    } else {
        let file = File::open(path).await;
        Box::new(file.map_err(|error| CommandError::file("read", path, &error))?)
    };
    Ok(ReaderStream::with_capacity(file, READ_BYTES))
}

/// Fails if writes wait, since the node holds those only for a while.
fn check_applied(imported: &ImportView) -> Result<(), CommandError> {
    match imported.waiting {
        0 => Ok(()),
        waiting => Err(CommandError::failed(format!(
            "{waiting} writes were not applied, since this node lacks earlier ones: run the command again, \
             or import a complete export"
        ))),
    }
}

fn show(imported: &ImportView, as_json: bool) {
    if as_json {
        return print::json(&json!(imported));
    }
    let waiting = match imported.waiting {
        0 => String::new(),
        waiting => format!(", {waiting} wait for other writes or for their time"),
    };
    print::line(format!(
        "{} writes were new, {} were known{waiting}",
        imported.applied, imported.known
    ));
    print::line(format!("vector {}", imported.vector));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_whose_writes_wait_fails() {
        let exit_code = |waiting: u64| {
            let view = json!({"applied": 1, "known": 0, "waiting": waiting, "by_rows": false, "vector": ""});
            check_applied(&serde_json::from_value(view).unwrap()).err().map(|error| error.code)
        };
        assert_eq!([exit_code(0), exit_code(2)], [None, Some(CommandError::FAILED)]);
    }
}
