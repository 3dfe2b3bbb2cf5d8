//! The files that protect a local cluster: an authority, a certificate for each node, and the token
//! of its administrator.
//!
//! Why it exists: `tetrarch dev --secure` and the benchmarks start clusters with TLS and tokens, for
//! which a user would otherwise run a command for each file.
//!
//! Promises: the directory can be read by its owner only. Files that can still be used are kept, so
//! that clients need no new ones after a restart. Relies on: `tetrarch_tls` for the certificates.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use tetrarch_client::{ClientFiles, ClientTls, ConnectionOptions, TlsError};
use tetrarch_model::NodeId;
use tetrarch_runtime::durable_files::{create_dir_all_synced, sync_parent};
use tetrarch_runtime::whole_file::{self, SMALL_FILE_BYTES_MAX};
use tetrarch_runtime::{Clock, Instant, causes, random_token};
use tetrarch_tls::{CertificateDirectory, CreateError, NodeFiles, NodeTls};

use crate::credentials::Credentials;
use crate::limits::{LOCAL_CERTIFICATE_RENEW_BEFORE, LOCAL_CERTIFICATE_VALID};

/// The names by which clients reach a local node.
const HOSTS: [&str; 2] = ["127.0.0.1", "localhost"];

/// What protects a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Protection {
    /// Whether all connections use TLS.
    pub tls: bool,
    /// Whether each request needs a token.
    pub token: bool,
}

impl Protection {
    /// TLS and tokens.
    pub const FULL: Self = Self { tls: true, token: true };
}

/// Why the files of a protected cluster cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SecureFilesError {
    /// A certificate was not made.
    #[error(
        "cannot create the certificates of the nodes ({}); remove {} to get a new CA and new certificates",
        causes(source),
        dir.display()
    )]
    Certificate {
        /// The directory.
        dir: PathBuf,
        /// The cause.
        source: CreateError,
    },
    /// Clients cannot use the authority.
    #[error("{}", causes(.0))]
    Authority(TlsError),
    /// A file cannot be read or written.
    #[error("cannot use {} ({source}); give this user permission to write there", path.display())]
    File {
        /// Its path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

/// The files of a protected local cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecureFiles {
    dir: PathBuf,
    protection: Protection,
}

impl SecureFiles {
    /// Returns the files of a running cluster, and changes none of them.
    pub fn existing(dir: PathBuf, protection: Protection) -> Self {
        Self { dir, protection }
    }

    /// Makes the files that are missing or end soon, for nodes with the ids from 1 to `nodes`.
    ///
    /// # Errors
    ///
    /// When the directory cannot be written, or its authority cannot be used.
    pub fn prepare(
        dir: PathBuf,
        protection: Protection,
        nodes: u64,
        clock: &dyn Clock,
    ) -> Result<Self, SecureFilesError> {
        let files = Self { dir, protection };
        if protection == Protection::default() {
            return Ok(files);
        }
        create_dir_all_synced(&files.dir, 0o700).map_err(file_error(&files.dir))?;
        if protection.tls {
            files.renew_certificates(nodes, clock)?;
        }
        if protection.token {
            files.make_token()?;
        }
        Ok(files)
    }

    /// Returns the file with the authority that clients must trust, if the cluster uses TLS.
    pub fn ca_file(&self) -> Option<PathBuf> {
        self.protection.tls.then(|| self.dir.join("ca.pem"))
    }

    /// Returns the file with the administrator's token, if the cluster requires tokens.
    pub fn token_file(&self) -> Option<PathBuf> {
        self.protection.token.then(|| self.dir.join("admin.token"))
    }

    /// Returns the base URL of a node with this address.
    pub fn url(&self, address: &str) -> String {
        let scheme = if self.protection.tls { "https" } else { "http" };
        format!("{scheme}://{address}")
    }

    /// Returns the arguments of a node's `serve` that name its files.
    pub fn serve_args(&self, node: u64) -> Vec<String> {
        let mut args = Vec::new();
        let mut add = |flag: &str, file: &Path| {
            args.extend([flag.to_owned(), file.display().to_string()]);
        };
        if self.protection.tls {
            let files = self.node_files(node);
            add("--tls-cert", &files.certificate);
            add("--tls-key", &files.key);
            add("--tls-ca", &files.authority);
        }
        if let Some(file) = self.token_file() {
            add("--admin-token-file", &file);
        }
        args
    }

    /// Returns the credentials of the administrator.
    ///
    /// # Errors
    ///
    /// When a file cannot be read.
    pub fn credentials(&self) -> Result<Credentials, SecureFilesError> {
        let mut connections = ConnectionOptions::default();
        if let Some(file) = self.ca_file() {
            let tls = ClientTls::load(&ClientFiles::default().authority(file));
            connections.tls = Some(tls.map_err(SecureFilesError::Authority)?);
        }
        let read = |path: PathBuf| {
            let text =
                whole_file::read_text(&path, SMALL_FILE_BYTES_MAX).map_err(file_error(&path))?;
            Ok(text.trim().to_owned())
        };
        Ok(Credentials { connections, token: self.token_file().map(read).transpose()? })
    }

    fn node_files(&self, node: u64) -> NodeFiles {
        let file = |name: &str| self.dir.join(name);
        NodeFiles {
            certificate: file(&format!("node-{node}.pem")),
            key: file(&format!("node-{node}-key.pem")),
            authority: file("ca.pem"),
        }
    }

    /// Makes a new certificate for each node whose present one is missing, damaged or near its end.
    fn renew_certificates(&self, nodes: u64, clock: &dyn Clock) -> Result<(), SecureFilesError> {
        let renewal = RenewalClock::new(clock);
        let is_fit =
            |node: u64| NodeTls::load(self.node_files(node), NodeId(node), &renewal).is_ok();
        if (1..=nodes).all(is_fit) {
            return Ok(());
        }
        let failed = |source| SecureFilesError::Certificate { dir: self.dir.clone(), source };
        let directory = CertificateDirectory::new(&self.dir, clock);
        let authority = [self.dir.join("ca.pem"), self.dir.join("ca-key.pem")];
        if !authority.iter().all(|file| file.exists()) {
            // One file without the other signs nothing.
            authority.iter().try_for_each(|file| remove(file))?;
            directory.create_authority().map_err(failed)?;
        }
        let hosts = HOSTS.map(str::to_owned);
        for node in (1..=nodes).filter(|node| !is_fit(*node)) {
            let NodeFiles { certificate, key, authority: _ } = self.node_files(node);
            remove(&certificate)?;
            remove(&key)?;
            let made = directory.create_node(NodeId(node), &hosts, LOCAL_CERTIFICATE_VALID);
            made.map_err(failed)?;
        }
        Ok(())
    }

    /// Makes the administrator's token if there is none.
    #[allow(clippy::disallowed_methods, reason = "no simulation runs local clusters")]
    fn make_token(&self) -> Result<(), SecureFilesError> {
        let path = self.dir.join("admin.token");
        if std::fs::metadata(&path).is_ok_and(|file| file.len() > 0) {
            return Ok(());
        }
        let write = || {
            let token = random_token().map_err(io::Error::other)?;
            // Under another name first, so that an interrupted start leaves no half token.
            let new = self.dir.join("admin.token.new");
            let mut options = OpenOptions::new();
            let mut file =
                options.write(true).create(true).truncate(true).mode(0o600).open(&new)?;
            writeln!(file, "{token}")?;
            file.sync_all()?;
            std::fs::rename(&new, &path)?;
            sync_parent(&path)
        };
        write().map_err(file_error(&path))
    }
}

fn file_error(path: &Path) -> impl FnOnce(io::Error) -> SecureFilesError {
    let path = path.to_owned();
    move |source| SecureFilesError::File { path, source }
}

/// Removes a file, if there is one.
#[allow(clippy::disallowed_methods, reason = "no simulation runs local clusters")]
fn remove(path: &Path) -> Result<(), SecureFilesError> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(file_error(path)(error)),
        _ => Ok(()),
    }
}

/// The time at which a certificate must still be valid to be kept.
#[derive(Debug)]
struct RenewalClock {
    now: Instant,
    wall_ms: u64,
}

impl RenewalClock {
    fn new(clock: &dyn Clock) -> Self {
        let ahead = u64::try_from(LOCAL_CERTIFICATE_RENEW_BEFORE.as_millis()).unwrap_or(u64::MAX);
        Self { now: clock.now(), wall_ms: clock.wall_ms().saturating_add(ahead) }
    }
}

impl Clock for RenewalClock {
    fn now(&self) -> Instant {
        self.now
    }

    fn wall_ms(&self) -> u64 {
        self.wall_ms
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use tetrarch_runtime::Env;

    use super::*;

    fn prepare(dir: &Path, clock: &dyn Clock) -> SecureFiles {
        SecureFiles::prepare(dir.join("secure"), Protection::FULL, 2, clock).unwrap()
    }

    fn contents(files: &SecureFiles) -> [String; 4] {
        [files.ca_file().unwrap(), files.token_file().unwrap()]
            .into_iter()
            .chain([1, 2].map(|node| files.node_files(node).certificate))
            .map(|path| std::fs::read_to_string(path).unwrap())
            .collect::<Vec<_>>()
            .try_into()
            .unwrap()
    }

    #[test]
    fn certificates_are_renewed_only_near_expiry() {
        let root = tempfile::tempdir().unwrap();
        let system = Env::system().clock;
        // The clock stands still, so the speed of the machine does not matter.
        let clock = RenewalClock { now: system.now(), wall_ms: system.wall_ms() };
        let files = prepare(root.path(), &clock);
        let before = contents(&files);
        assert_eq!(contents(&prepare(root.path(), &clock)), before);

        let valid = LOCAL_CERTIFICATE_VALID - LOCAL_CERTIFICATE_RENEW_BEFORE;
        let later = |seconds: u64| RenewalClock {
            now: clock.now(),
            wall_ms: clock.wall_ms() + (valid.as_secs() + seconds) * 1_000 - 60_000,
        };
        assert_eq!(contents(&prepare(root.path(), &later(0))), before);
        let renewed = contents(&prepare(root.path(), &later(120)));
        assert_eq!(renewed[..2], before[..2], "the authority and the token stay");
        assert!(renewed[2] != before[2] && renewed[3] != before[3]);
    }

    #[test]
    fn incomplete_files_are_repaired() {
        let root = tempfile::tempdir().unwrap();
        let clock = Env::system().clock;
        let files = prepare(root.path(), &*clock);
        let before = contents(&files);
        remove(&files.node_files(2).key).unwrap();
        let after = contents(&prepare(root.path(), &*clock));
        assert_eq!(after[..3], before[..3]);
        assert_ne!(after[3], before[3]);
        // Without its certificate, the key of the authority is useless, and so is all it has signed.
        remove(&files.ca_file().unwrap()).unwrap();
        let recreated = contents(&prepare(root.path(), &*clock));
        assert!(recreated[0] != after[0] && recreated[2] != after[2] && recreated[3] != after[3]);
        files.credentials().unwrap();
    }

    #[test]
    fn only_the_owner_can_read_the_files() {
        let root = tempfile::tempdir().unwrap();
        let files = prepare(root.path(), &*Env::system().clock);
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&files.dir), 0o700);
        assert_eq!(mode(&files.token_file().unwrap()), 0o600);
        assert_eq!(mode(&files.node_files(1).key), 0o600);
        let credentials = files.credentials().unwrap();
        let token = credentials.token.clone().unwrap();
        assert!(!format!("{credentials:?}").contains(&token));
    }
}
