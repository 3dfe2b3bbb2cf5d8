//! `tetrarch etcd`: moves the data of an etcd into the cluster, and back.

mod protection;
mod remote;

use clap::{Args, Subcommand};
use indicatif::HumanBytes;
use serde_json::{Value, json};

use super::backup::Progress;
use super::connection::print_warning;
use super::key::NameArgs;
use super::namespaces::ClusterArgs;
use super::other_cluster::open_target::{OpenTargetArgs, REQUIRE_TOKENS};
use super::{CommandError, print};
use protection::ClusterProtection;
use remote::{Remote, SourceArgs, TargetArgs};
use tetrarch_backup::{
    EtcdChecked, EtcdCopyError, EtcdExport, EtcdExportError, check_etcd_copy, copy_etcd,
};
use tetrarch_client::Client;
use tetrarch_placement::Layout;
use tetrarch_runtime::Env;
use tetrarch_wire::{NamespaceCreate, NamespaceView};

#[derive(Debug, Subcommand)]
pub(super) enum EtcdCommand {
    /// Copies the keys and leases of an etcd cluster into a namespace, or back, and verifies the copy.
    ///
    /// The target must have no keys. Stop the clients first: the copy fails if one writes meanwhile. Users and
    /// history are not copied.
    Copy(Box<CopyArgs>),
}

#[derive(Debug, Args)]
pub(super) struct CopyArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    target: TargetArgs,
    /// The layout of the namespace [default: that of the existing namespace, or etcd].
    #[arg(long, value_parser = ["etcd", "kubernetes"])]
    layout: Option<String>,
    /// Only checks that the keys fit and stay protected. The clients can keep running.
    #[arg(long)]
    dry_run: bool,
    /// Copies even if a node seems to lack disk space.
    #[arg(long)]
    skip_disk_check: bool,
    #[command(flatten)]
    open_target: OpenTargetArgs,
    #[command(flatten)]
    name: NameArgs,
}

/// A copy in either direction.
struct Migration<'a> {
    client: Client,
    protection: ClusterProtection,
    open_target: OpenTargetArgs,
    is_dry: bool,
    is_json: bool,
    warnings: Vec<String>,
    env: &'a Env,
}

pub(super) async fn run(
    EtcdCommand::Copy(args): EtcdCommand,
    env: &Env,
) -> Result<(), CommandError> {
    let CopyArgs {
        mut cluster,
        source,
        target,
        layout,
        dry_run,
        skip_disk_check,
        open_target,
        name,
    } = *args;
    cluster.connection.is_bulk = true;
    let (client, name) = (cluster.connection.client(env)?.with_throttle(), name.get());
    let read = |error| CommandError::read(&error);
    let has_tls = client.endpoints().iter().all(|url| url.starts_with("https:"));
    let protection = ClusterProtection { has_tls, auth: client.auth().await.map_err(read)? };
    let all = client.namespaces().await.map_err(read)?;
    let found = all.into_iter().map(|document| document.view).find(|view| view.name == name);
    let target = target.remote();
    if let Some(found) = &found {
        check_layout(name, &found.layout, target.is_none())?;
    }
    let migration = Migration {
        client,
        protection,
        open_target,
        is_dry: dry_run,
        is_json: cluster.json,
        warnings: Vec::new(),
        env,
    };
    if let Some(target) = target {
        let namespace = migration.client.namespace_document(name).await.map_err(read)?.view;
        return Box::pin(migration.export(&target, &namespace)).await;
    }
    let source = source.remote().ok_or_else(|| CommandError::usage("give --from or --to"))?;
    let mut namespace =
        NamespaceCreate { name: name.to_owned(), layout, ..NamespaceCreate::default() };
    if let Some(found) = found {
        namespace.layout.get_or_insert(found.layout);
        (namespace.limits, namespace.quota, namespace.history) =
            (Some(found.limits), found.quota, Some(found.history));
    }
    namespace.layout.get_or_insert_with(|| "etcd".to_owned());
    Box::pin(migration.import(&source, &namespace, !skip_disk_check)).await
}

/// Refuses an existing namespace that the copy cannot use.
fn check_layout(name: &str, layout: &str, is_import: bool) -> Result<(), CommandError> {
    match Layout::named(layout) {
        Some(Layout::HomeEtcd) if is_import => Err(CommandError::failed(format!(
            "the namespace {name} has a home, which a copy cannot fill: copy into another name, back that up, and \
             after `tetrarch ns delete {name}` restore it with `tetrarch backup restore --ns OTHER={name} --home ZONE`"
        ))),
        Some(known) if known.is_etcd() => Ok(()),
        _ => Err(CommandError::failed(format!(
            "the namespace {name} has the layout {layout}, which etcd's API cannot use; give another name"
        ))),
    }
}

async fn with_progress<T>(work: impl AsyncFnOnce(&dyn Fn(u64, &str)) -> T) -> T {
    let progress = Progress::new();
    let result = work(&|bytes, what| progress.set(bytes, what)).await;
    progress.end();
    result
}

fn amounts(keys: u64, bytes: u64, leases: u64) -> String {
    format!("{keys} keys ({}) and {leases} leases", HumanBytes(bytes))
}

impl Migration<'_> {
    async fn import(
        mut self,
        remote: &Remote,
        namespace: &NamespaceCreate,
        checks_disks: bool,
    ) -> Result<(), CommandError> {
        let failed = |error: EtcdCopyError| match &error {
            EtcdCopyError::NotOpened(cause) => {
                CommandError { text: error.to_string(), ..CommandError::write(cause) }
            }
            EtcdCopyError::NotDeleted(_) => {
                CommandError { code: CommandError::UNKNOWN, text: error.to_string() }
            }
            _ => CommandError::failed(error.to_string()),
        };
        let (source, client, name) =
            (remote.connect(self.env).await?, self.client.clone(), &namespace.name);
        let etcd = remote.protection(&source, self.env).await;
        if etcd.needs_credentials && !self.protection.auth.required {
            self.open_target.permit(
                "etcd requires credentials, and this cluster is open to everybody",
                &format!(
                    "{REQUIRE_TOKENS}, and run the command again with --token-file admin.token"
                ),
            )?;
        }
        self.warn(self.protection.as_target(etcd, name));
        let checked = with_progress(async |progress| {
            check_etcd_copy(&source, &client, namespace, checks_disks, progress).await
        });
        if self.ends_after(&checked.await.map_err(failed)?) {
            return Ok(());
        }
        let copied = with_progress(async |progress| {
            copy_etcd(&source, &client, namespace, progress, super::stopped()).await
        });
        let copied = copied.await.map_err(failed)?;
        self.warn(copied.warnings(namespace));
        let text = format!(
            "copied and verified {} of revision {}; {name} begins at revision {}",
            amounts(copied.keys, copied.bytes, copied.leases),
            copied.source_revision,
            copied.revision
        );
        self.report(json!(copied), &text);
        Ok(())
    }

    async fn export(
        mut self,
        remote: &Remote,
        namespace: &NamespaceView,
    ) -> Result<(), CommandError> {
        let failed = |error: EtcdExportError| match error {
            EtcdExportError::Partial(_) => {
                CommandError { code: CommandError::UNKNOWN, text: error.to_string() }
            }
            _ => CommandError::failed(error.to_string()),
        };
        let (target, client) = (remote.connect(self.env).await?, self.client.clone());
        let etcd = remote.protection(&target, self.env).await;
        if self.protection.auth.required && !etcd.needs_credentials {
            self.open_target.permit(
                "this cluster requires tokens, and etcd is open to everybody",
                "start etcd with --client-cert-auth, or run `etcdctl auth enable`",
            )?;
        }
        self.warn(self.protection.as_source(etcd));
        let (export, clock) =
            (EtcdExport { client: &client, namespace, target: &target }, &*self.env.clock);
        let checked = with_progress(async |progress| export.check(progress).await);
        if self.ends_after(&checked.await.map_err(failed)?) {
            return Ok(());
        }
        let copied =
            with_progress(async |progress| export.copy(clock, progress, super::stopped()).await);
        let copied = copied.await.map_err(failed)?;
        self.warn([format!(
            "etcd has assigned new, lower revisions. Before clients connect, run `etcdctl snapshot save FILE`, and \
             restore each member with `etcdutl snapshot restore FILE --bump-revision {} --mark-compacted`. Otherwise \
             restart every program that has seen a revision, in Kubernetes also all kubelets and controllers",
            copied.bump_revision
        )]);
        let amounts = amounts(copied.keys, copied.bytes, copied.leases);
        self.report(
            json!(copied),
            &format!("copied and verified {amounts}; etcd is at revision {}", copied.revision),
        );
        Ok(())
    }

    /// Prints warnings at once, and keeps them for the result.
    fn warn(&mut self, warnings: impl IntoIterator<Item = String>) {
        self.warnings.extend(warnings.into_iter().inspect(|warning| print_warning(warning)));
    }

    /// Reports the check, and returns whether that is all to do.
    fn ends_after(&mut self, checked: &EtcdChecked) -> bool {
        self.warn(checked.warnings.clone());
        if self.is_dry {
            let amounts = amounts(checked.keys, checked.bytes, checked.leases);
            self.report(json!(checked), &format!("{amounts} fit; nothing was copied"));
        }
        self.is_dry
    }

    fn report(&self, mut result: Value, text: &str) {
        if let Some(fields) = result.as_object_mut().filter(|_| self.is_json) {
            fields.insert("warnings".to_owned(), json!(self.warnings));
            print::json(&result);
        } else {
            print::line(text);
        }
    }
}
