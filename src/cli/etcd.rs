//! `tetrarch etcd`: moves the data of an etcd into the cluster.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use indicatif::HumanBytes;
use serde_json::json;

use super::backup::Progress;
use super::connection::read_token;
use super::key::NameArgs;
use super::namespaces::ClusterArgs;
use super::{CommandError, print};
use tetrarch_backup::{EtcdCopyError, copy_etcd};
use tetrarch_etcd_client::EtcdClient;
use tetrarch_runtime::Env;
use tetrarch_tls::{ClientFiles, ClientTls};
use tetrarch_wire::NamespaceCreate;

#[derive(Debug, Subcommand)]
pub(super) enum EtcdCommand {
    /// Copies the keys and leases of an etcd cluster into a new or empty namespace, and verifies the
    /// copy.
    ///
    /// Stop etcd's clients first: later writes are not copied. Neither are users and history.
    Copy {
        #[command(flatten)]
        cluster: ClusterArgs,
        #[command(flatten)]
        source: SourceArgs,
        /// The layout of the namespace [default: that of the existing namespace, or etcd].
        #[arg(long, value_parser = ["etcd", "kubernetes"])]
        layout: Option<String>,
        #[command(flatten)]
        name: NameArgs,
    },
}

#[derive(Debug, Args)]
pub(super) struct SourceArgs {
    /// The client URL of an etcd node, such as http://10.0.0.1:2379.
    #[arg(long, value_name = "URL")]
    from: String,
    /// The CA certificates to trust for etcd [default: the system's].
    #[arg(long, value_name = "FILE")]
    from_ca_file: Option<PathBuf>,
    /// The client certificate for etcd.
    #[arg(long, value_name = "FILE", requires = "from_key_file")]
    from_cert_file: Option<PathBuf>,
    /// The private key of that certificate.
    #[arg(long, value_name = "FILE", requires = "from_cert_file")]
    from_key_file: Option<PathBuf>,
    /// An etcd user with permission to read all keys.
    #[arg(long, value_name = "NAME", requires = "from_password_file")]
    from_user: Option<String>,
    /// A file with the password of that user.
    #[arg(long, value_name = "FILE", requires = "from_user")]
    from_password_file: Option<PathBuf>,
}

impl SourceArgs {
    async fn connect(&self, env: &Env) -> Result<EtcdClient, CommandError> {
        let mut files = ClientFiles::default();
        files.authority.clone_from(&self.from_ca_file);
        files.certificate.clone_from(&self.from_cert_file);
        files.key.clone_from(&self.from_key_file);
        let scheme = if files == ClientFiles::default() { "http" } else { "https" };
        let url = if self.from.contains("://") {
            self.from.clone()
        } else {
            format!("{scheme}://{}", self.from)
        };
        let tls = url.starts_with("https:").then(|| ClientTls::load(&files)).transpose();
        let tls = tls.map_err(|error| CommandError::usage(error.to_string()))?;
        let password = self.from_password_file.as_deref().map(read_password).transpose()?;
        let connect = async {
            let mut source = EtcdClient::connect(&url, tls.as_ref(), env).await?;
            if let Some((user, password)) = self.from_user.as_ref().zip(password) {
                source.authenticate(user, &password).await?;
            }
            Ok::<_, tetrarch_etcd_client::Status>(source)
        };
        let failed = |why: &dyn std::fmt::Display| {
            CommandError::failed(format!(
                "cannot use etcd at {url}: {why}; for TLS and users see the flags --from-*"
            ))
        };
        let connected = tokio::time::timeout(crate::limits::ETCD_CONNECT_TIMEOUT, connect).await;
        connected
            .map_err(|_elapsed| failed(&"it does not respond"))?
            .map_err(|status| failed(&status))
    }
}

/// Reads a password, which may have spaces, unlike a token.
fn read_password(path: &std::path::Path) -> Result<String, CommandError> {
    let text = std::fs::read_to_string(path).ok();
    let line = text
        .as_deref()
        .map(|text| text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']));
    line.filter(|line| !line.is_empty())
        .map_or_else(|| read_token(path), |line| Ok(line.to_owned()))
}

pub(super) async fn run(command: EtcdCommand, env: &Env) -> Result<(), CommandError> {
    let EtcdCommand::Copy { mut cluster, source, layout, name } = command;
    cluster.connection.is_bulk = true;
    let (client, source, name) =
        (cluster.connection.client(env)?, source.connect(env).await?, name.get());
    let mut namespace =
        NamespaceCreate { name: name.to_owned(), layout, ..NamespaceCreate::default() };
    let known = client.namespaces().await.map_err(|error| CommandError::read(&error))?;
    if let Some(found) = known.into_iter().find(|found| found.name == name) {
        if !["etcd", "kubernetes"].contains(&&*found.layout) {
            return Err(CommandError::failed(format!(
                "the namespace {name} has the layout {}, which etcd's API cannot use; delete it, or give another name",
                found.layout
            )));
        }
        namespace.layout.get_or_insert(found.layout);
        (namespace.limits, namespace.quota, namespace.history) =
            (Some(found.limits), found.quota, Some(found.history));
    }
    namespace.layout.get_or_insert_with(|| "etcd".to_owned());
    let progress = Progress::new();
    let on_progress = |bytes, what: &str| progress.set(bytes, what);
    let copied = copy_etcd(&source, &client, &namespace, &on_progress, super::stopped()).await;
    progress.end();
    let copied = copied.map_err(|error| match &error {
        EtcdCopyError::NotOpened(cause) => {
            CommandError { text: error.to_string(), ..CommandError::write(cause) }
        }
        EtcdCopyError::NotDeleted(_) => {
            CommandError { code: CommandError::UNKNOWN, text: error.to_string() }
        }
        _ => CommandError::failed(error.to_string()),
    })?;
    if let Some(later @ 1..) = copied.later_revisions {
        print::note(format!(
            "warning: etcd has written {later} more revisions meanwhile, which the copy lacks; to get them, stop its \
             clients, delete the namespace, and copy again"
        ));
    }
    if namespace.quota.is_some_and(|quota| quota <= copied.bytes) {
        print::note(format!(
            "warning: the keys exceed the quota of {name}, which now rejects puts; raise it with `tetrarch ns set`"
        ));
    }
    if cluster.json {
        print::json(&json!(copied));
    } else {
        print::line(format!(
            "copied and verified {} keys ({}) and {} leases of revision {}; {name} begins at revision {}",
            copied.keys,
            HumanBytes(copied.bytes),
            copied.leases,
            copied.source_revision,
            copied.revision
        ));
    }
    Ok(())
}
