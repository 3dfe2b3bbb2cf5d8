//! Loads the certificates and the secret of a node, warns if it has none, and protects its files.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};
use rustix::io::Errno;

use super::error::AppError;
use tetrarch_config::Config;
use tetrarch_http::ServerTls;
use tetrarch_peer::{ClusterSecret, PeerSecurity};
use tetrarch_runtime::Env;
use tetrarch_runtime::private_files::restrict_to_owner;
use tetrarch_tls::{ClientFiles, ClientTls, NodeTls, TlsError};

/// The directory with the events and the load that a node has recorded.
pub(super) const TIMELINE_DIR: &str = "timeline";

/// Reads the files that the settings name. New certificates are used without a restart.
pub(super) fn load(config: &Config, env: &Env) -> Result<PeerSecurity, AppError> {
    let settings = &config.security;
    let tls = match &settings.tls {
        Some(tls) => Some(NodeTls::load_with_etcd_ca(
            tls.files.clone(),
            config.etcd.trusted_ca.as_deref(),
            config.node,
            &*env.clock,
        )?),
        None => None,
    };
    if let Some(tls) = &tls {
        tls.follow_files(env, hosts(config));
    }
    let secret = settings.secret.as_ref().map(|secret| ClusterSecret::load(&secret.file));
    Ok(PeerSecurity {
        tls,
        accepts_plain: settings.tls.as_ref().is_some_and(|tls| tls.accepts_plain),
        secret: secret.transpose()?,
        accepts_unproven: settings.secret.as_ref().is_some_and(|secret| secret.accepts_unproven),
    })
}

/// Returns the names by which clients reach the node.
pub(super) fn hosts(config: &Config) -> Vec<String> {
    let advertised = config.advertise.iter().filter_map(|it| Some(it.rsplit_once(':')?.0));
    advertised.map(str::to_owned).chain(config.security.host_names.iter().cloned()).collect()
}

/// What a node keeps in its data directory, which may also have files of others.
pub(super) const DATA: [&str; 13] = [
    "LOCK",
    "identity",
    "founded",
    "starts",
    "divergence",
    super::missing_files::END_MARK,
    "state.clean",
    "state.history",
    "log",
    "checkpoints",
    "index",
    tetrarch_storage::state::HISTORY_INDEX_DIR,
    TIMELINE_DIR,
];

/// Fails if this user may not use the node's data, as after a start as root. Most files are only read and replaced.
pub(super) fn check_owner(root: &Path) -> Result<(), AppError> {
    let mut paths: Vec<PathBuf> = DATA.iter().map(|name| root.join(name)).collect();
    while let Some(path) = paths.pop() {
        let needed =
            if path.is_dir() { Access::READ_OK | Access::WRITE_OK } else { Access::READ_OK };
        if access(&path, needed) == Err(Errno::ACCESS) {
            let user = rustix::process::getuid().as_raw();
            return Err(AppError::Owner { path, root: root.to_owned(), user });
        }
        // `log` may be a disk of its own, with a `lost+found` of root.
        let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
        paths.extend(
            entries
                .map(|it| it.path())
                .filter(|it| !it.is_symlink() && !it.ends_with("lost+found")),
        );
    }
    Ok(())
}

/// Keeps other users from the data that an earlier release has written, or that was copied.
pub(super) fn restrict_data(root: &Path) {
    for path in DATA.map(|name| root.join(name)) {
        if let Err(error) = restrict_to_owner(&path) {
            let path = path.display();
            tracing::warn!(%path, %error, "other users may read data of this node: run `chmod go=` on it");
        }
    }
}

/// Returns how the HTTP server uses TLS.
pub(super) fn server(security: &PeerSecurity) -> Option<ServerTls> {
    let certificates = security.tls.clone()?;
    Some(ServerTls { certificates, accepts_plain: security.accepts_plain })
}

/// Returns how the listener for etcd's API of a namespace uses TLS.
pub(super) fn etcd_server(config: &Config, native: &ServerTls, namespace: &str) -> ServerTls {
    match config.etcd.requires_client_cert {
        true => ServerTls {
            certificates: native.certificates.for_etcd(namespace),
            accepts_plain: false,
        },
        false => native.clone(),
    }
}

/// Returns the TLS of the requests that the node sends as a client, with its own certificate.
pub(super) fn client(config: &Config) -> Result<Option<ClientTls>, TlsError> {
    let Some(tls) = &config.security.tls else { return Ok(None) };
    let files = ClientFiles::default()
        .authority(&tls.files.authority)
        .certificate(&tls.files.certificate, &tls.files.key);
    ClientTls::load(&files).map(Some)
}

/// Returns the address of the node's web page.
pub(super) fn web_page(config: &Config, listen: SocketAddr) -> String {
    let needs_tls = config.security.tls.as_ref().is_some_and(|tls| !tls.accepts_plain);
    let scheme = if needs_tls { "https" } else { "http" };
    format!("{scheme}://{}/ui", config.advertised(listen))
}

/// Warns of a node that any program in its network can stop.
pub(super) fn warn_if_open(config: &Config, listen: SocketAddr) {
    let settings = &config.security;
    let is_protected = settings.tls.is_some() || settings.secret.is_some();
    if is_protected || settings.is_insecure || listen.ip().is_loopback() {
        return;
    }
    tracing::warn!(
        %listen,
        "anyone who can reach this address can impersonate a node, change all data, and make healthy nodes stop \
         permanently: set tls-cert or cluster-secret-file, or insecure = true if you trust the network"
    );
}
