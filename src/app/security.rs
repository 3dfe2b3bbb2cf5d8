//! Loads the certificates and the secret of a node, records its protection, and protects its files.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};
use rustix::io::Errno;

use super::error::AppError;
use tetrarch_config::{Certificates, Config, IssuerSettings};
use tetrarch_consensus::membership::protection::Protection;
use tetrarch_http::ServerTls;
use tetrarch_peer::{ClusterSecret, PeerSecurity};
use tetrarch_runtime::private_files::restrict_to_owner;
use tetrarch_runtime::{Env, causes};
use tetrarch_storage::disk::RealDisk;
use tetrarch_tls::{ClientFiles, ClientTls, NodeIssuer, NodeTls};

/// The directory with the events and the load that a node has recorded.
pub(super) const TIMELINE_DIR: &str = "timeline";

/// The names by which clients on the node's own machine reach it, as through a port that a container publishes.
const LOCAL_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// Reads the files that the settings name. New certificates are used without a restart.
pub(super) fn load(config: &Config, env: &Env) -> Result<PeerSecurity, AppError> {
    let settings = &config.security;
    let tls = certificates(config, env)?;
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

/// Reads or issues the node's certificate, if it uses TLS.
pub(super) fn certificates(config: &Config, env: &Env) -> Result<Option<NodeTls>, AppError> {
    let Some(tls) = &config.security.tls else { return Ok(None) };
    let etcd_ca = config.etcd.trusted_ca.as_deref();
    Ok(Some(match &tls.certificates {
        Certificates::Files(files) => {
            NodeTls::load_with_etcd_ca(files.clone(), etcd_ca, config.node, &*env.clock)?
        }
        Certificates::Issued(settings) => {
            NodeTls::issued(issuer(config, settings)?, etcd_ca, &*env.clock)?
        }
    }))
}

fn issuer(config: &Config, settings: &IssuerSettings) -> Result<NodeIssuer, AppError> {
    let authority = ClusterSecret::load(&settings.secret_file)?.authority(&settings.secret_file);
    let mut names = hosts(config);
    names.extend(LOCAL_HOSTS.map(str::to_owned));
    let etcd_listeners = config.etcd.listeners.iter().map(|(_, address)| address);
    let addresses = etcd_listeners.chain([&config.listen]).map(SocketAddr::ip);
    names.extend(addresses.filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string()));
    let etcd_urls = config.etcd.advertised_urls.iter().filter_map(|(_, url)| url.split_once("://"));
    names.extend(etcd_urls.map(|(_scheme, address)| host_of(address).to_owned()));
    names.sort_unstable();
    names.dedup();
    Ok(NodeIssuer::new(
        authority,
        settings.further_ca.clone(),
        config.node,
        names,
        settings.lifetime,
    ))
}

/// Returns the names by which clients reach the node.
pub(super) fn hosts(config: &Config) -> Vec<String> {
    let advertised = config.advertise.iter().map(|address| host_of(address).to_owned());
    advertised.chain(config.security.host_names.iter().cloned()).collect()
}

/// Returns the host of `HOST:PORT`, as a certificate has it.
pub(super) fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _port)| host);
    host.trim_matches(['[', ']']).trim_end_matches('.')
}

/// Records in the data directory whether the node requires TLS, for the check of its next start.
pub(super) fn record_protection(config: &Config) {
    let protection =
        if config.security.requires_tls() { Protection::Tls } else { Protection::Plain };
    // A node on a full disk must start, so that its clients can free space.
    if let Err(error) = protection.save(&RealDisk::existing(config.data_dir.clone())) {
        tracing::warn!(error = causes(&error), "cannot record whether the node requires TLS");
    }
}

/// What a node keeps in its data directory, which may also have files of others.
pub(super) const DATA: [&str; 17] = [
    "LOCK",
    "identity",
    "founded",
    "starts",
    tetrarch_consensus::membership::catalog_file::FILE,
    Protection::Plain.file(),
    Protection::Tls.file(),
    "divergence",
    tetrarch_consensus::maintenance::usage_reports::FILE,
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
pub(super) fn client(config: &Config) -> Result<Option<ClientTls>, AppError> {
    let Some(tls) = &config.security.tls else { return Ok(None) };
    Ok(Some(match &tls.certificates {
        Certificates::Files(files) => {
            let trusting = ClientFiles::default().authority(&files.authority);
            ClientTls::load(&trusting.certificate(&files.certificate, &files.key))?
        }
        Certificates::Issued(settings) => issuer(config, settings)?.client()?,
    }))
}

/// Returns the address of the node's web page.
pub(super) fn web_page(config: &Config, listen: SocketAddr) -> String {
    let scheme = if config.security.requires_tls() { "https" } else { "http" };
    format!("{scheme}://{}/ui", config.advertised(listen))
}
