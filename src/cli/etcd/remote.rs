//! The etcd of a copy: its flags, its connection, and what it demands of clients.

use std::path::PathBuf;

use clap::Args;

use super::protection::Protection;
use crate::CommandError;
use crate::limits::ETCD_CONNECT_TIMEOUT;
use tetrarch_client::is_loopback;
use tetrarch_etcd_client::messages::{AuthStatusRequest, NO_END, RangeRequest};
use tetrarch_etcd_client::{Code, EtcdClient, Status};
use tetrarch_runtime::whole_file::{self, SMALL_FILE_BYTES_MAX};
use tetrarch_runtime::{Env, redacted_path, text};
use tetrarch_tls::{ClientFiles, ClientTls};

#[derive(Debug, Args)]
#[group(requires = "from")]
pub(super) struct SourceArgs {
    /// The client URL of the etcd to copy from, such as http://10.0.0.1:2379.
    #[arg(long, value_name = "URL", required_unless_present = "to")]
    from: Option<String>,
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

#[derive(Debug, Args)]
#[group(requires = "to", conflicts_with_all = ["SourceArgs", "layout", "skip_disk_check"])]
pub(super) struct TargetArgs {
    /// The client URL of an empty etcd to copy the namespace to.
    #[arg(long, value_name = "URL")]
    to: Option<String>,
    /// The CA certificates to trust for etcd [default: the system's].
    #[arg(long, value_name = "FILE")]
    to_ca_file: Option<PathBuf>,
    /// The client certificate for etcd.
    #[arg(long, value_name = "FILE", requires = "to_key_file")]
    to_cert_file: Option<PathBuf>,
    /// The private key of that certificate.
    #[arg(long, value_name = "FILE", requires = "to_cert_file")]
    to_key_file: Option<PathBuf>,
    /// An etcd user with permission to read and write all keys.
    #[arg(long, value_name = "NAME", requires = "to_password_file")]
    to_user: Option<String>,
    /// A file with the password of that user.
    #[arg(long, value_name = "FILE", requires = "to_user")]
    to_password_file: Option<PathBuf>,
}

impl SourceArgs {
    pub(super) fn remote(self) -> Option<Remote> {
        let mut files = ClientFiles::default();
        (files.authority, files.certificate, files.key) =
            (self.from_ca_file, self.from_cert_file, self.from_key_file);
        Some(Remote::new("from", self.from?, files, self.from_user.zip(self.from_password_file)))
    }
}

impl TargetArgs {
    pub(super) fn remote(self) -> Option<Remote> {
        let mut files = ClientFiles::default();
        (files.authority, files.certificate, files.key) =
            (self.to_ca_file, self.to_cert_file, self.to_key_file);
        Some(Remote::new("to", self.to?, files, self.to_user.zip(self.to_password_file)))
    }
}

/// How to reach an etcd.
#[derive(Clone, Debug)]
pub(super) struct Remote {
    /// The first word of its flags.
    flag: &'static str,
    url: String,
    files: ClientFiles,
    /// A user, and the file with the password.
    user: Option<(String, PathBuf)>,
}

impl Remote {
    fn new(
        flag: &'static str,
        url: String,
        files: ClientFiles,
        user: Option<(String, PathBuf)>,
    ) -> Self {
        let protects_password = user.is_some() && !is_loopback(&url);
        let uses_tls = files != ClientFiles::default() || protects_password;
        let scheme = if uses_tls { "https" } else { "http" };
        let url = if url.contains("://") { url } else { format!("{scheme}://{url}") };
        Self { flag, url, files, user }
    }

    fn has_tls(&self) -> bool {
        self.url.starts_with("https:")
    }

    /// Connects, and checks that etcd lets this client read.
    pub(super) async fn connect(&self, env: &Env) -> Result<EtcdClient, CommandError> {
        let Self { flag, url, files, user } = self;
        let tls = self.has_tls().then(|| ClientTls::load(files)).transpose();
        let tls = tls.map_err(|error| CommandError::usage(error.to_string()))?;
        let password = user.as_ref().map(|(_, file)| read_password(file)).transpose()?;
        let connect = async {
            let mut etcd = EtcdClient::connect(url, tls.as_ref(), env).await?;
            if let Some(((user, _), password)) = user.as_ref().zip(password) {
                etcd.authenticate(user, &password).await?;
            }
            etcd.call(&RangeRequest { key: NO_END, ..RangeRequest::default() }).await?;
            Ok(etcd)
        };
        in_time(connect).await.map_err(|why| {
            let plain = match url.strip_prefix("https://") {
                Some(address) => format!(". If it has no TLS, write --{flag} http://{address}"),
                None => String::new(),
            };
            CommandError::failed(format!(
                "cannot use etcd at {url}: {why}; for TLS and users see the flags --{flag}-*{plain}"
            ))
        })
    }

    /// Finds out how etcd protects its keys, by connecting once more without credentials.
    pub(super) async fn protection(&self, etcd: &EtcdClient, env: &Env) -> Protection {
        let mut anonymous = Self { user: None, ..self.clone() };
        (anonymous.files.certificate, anonymous.files.key) = (None, None);
        let has_credentials = self.user.is_some() || self.files.certificate.is_some();
        let status = in_time(etcd.call(&AuthStatusRequest {})).await;
        Protection {
            has_tls: self.has_tls(),
            needs_credentials: has_credentials && anonymous.connect(env).await.is_err(),
            has_roles: self.user.is_some()
                || status.map_or_else(|it| it.code == Code::PERMISSION_DENIED, |it| it.enabled),
        }
    }
}

async fn in_time<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let result = tokio::time::timeout(ETCD_CONNECT_TIMEOUT, call).await;
    result.map_err(|_elapsed| Status::new(Code::UNAVAILABLE, "it does not respond"))?
}

/// Reads a password, which may have spaces, unlike a token.
fn read_password(path: &std::path::Path) -> Result<String, CommandError> {
    let bytes = whole_file::read(path, SMALL_FILE_BYTES_MAX).map_err(|error| {
        CommandError::usage(CommandError::file("read", &redacted_path(path), &error).text)
    })?;
    let text = text::decode(&bytes)
        .map_err(|error| CommandError::usage(format!("cannot read {}: {error}", path.display())))?;
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(CommandError::usage(format!("{} has no password: it is empty", path.display()))),
        password => Ok(password.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_keeps_its_spaces_in_every_encoding() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let marked = "\u{feff} open sesame\r\n";
        let utf_16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [b" open sesame\n".as_slice(), marked.as_bytes(), &utf_16] {
            std::fs::write(file.path(), bytes).unwrap();
            assert_eq!(read_password(file.path()).unwrap(), " open sesame");
        }
    }

    #[test]
    fn password_goes_without_tls_only_to_loopback_or_a_written_scheme() {
        let root = Some(("root".to_owned(), PathBuf::from("password")));
        for (given, user, url) in [
            ("etcd-1:2379", &root, "https://etcd-1:2379"),
            ("http://etcd-1:2379", &root, "http://etcd-1:2379"),
            ("127.0.0.1:2379", &root, "http://127.0.0.1:2379"),
            ("etcd-1:2379", &None, "http://etcd-1:2379"),
        ] {
            let remote =
                Remote::new("from", given.to_owned(), ClientFiles::default(), user.clone());
            assert_eq!(remote.url, url);
        }
    }
}
