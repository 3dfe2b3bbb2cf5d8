//! `tetrarch secret`: creates the cluster secret, and writes the administrator's credentials that follow from it.
//!
//! Promises: no existing file is changed, and no node is contacted. A file appears only when it is complete.

use std::fmt;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use tempfile::NamedTempFile;

use super::init::{ADMIN_ENV, ADMIN_TOKEN, Address, CA, admin_env, files};
use super::{CommandError, auth, print, quote};
use tetrarch_peer::ClusterSecret;
use tetrarch_runtime::causes;
use tetrarch_runtime::durable_files::{DEFAULT_MODE, create_dir_all_synced, sync_parent};
use tetrarch_tls::SecretAuthority;

#[derive(Debug, Subcommand)]
pub(super) enum SecretCommand {
    /// Writes a new cluster secret. Its owner can act as any node, and as the administrator.
    Create {
        /// The new file.
        file: PathBuf,
    },
    /// Writes admin.env, admin.token and ca.pem for the cluster of a secret.
    Credentials(CredentialsArgs),
}

#[derive(Debug, Args)]
pub(super) struct CredentialsArgs {
    /// The file with the cluster secret.
    file: PathBuf,
    /// The nodes' IP addresses or DNS names; the default port is 7101.
    #[arg(value_name = "HOST[:PORT]", value_delimiter = ',', default_value = "127.0.0.1")]
    addresses: Vec<Address>,
    /// The directory for the files.
    #[arg(long, value_name = "DIR", default_value = ".")]
    out: PathBuf,
}

pub(super) fn run(command: SecretCommand) -> Result<(), CommandError> {
    match command {
        SecretCommand::Create { file } => {
            create(&file)?;
            print::line(file.display());
        }
        SecretCommand::Credentials(args) => write_credentials(&args)?,
    }
    Ok(())
}

/// Writes a new secret.
pub(super) fn create(file: &Path) -> Result<(), CommandError> {
    write_new(file, &(auth::token()? + "\n"))
}

/// What follows from a cluster secret.
pub(super) struct Derived {
    pub(super) authority: SecretAuthority,
    pub(super) admin_token: String,
}

impl fmt::Debug for Derived {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Derived").field("authority", &self.authority).finish_non_exhaustive()
    }
}

impl Derived {
    /// Reads the secret in a file, which may be a pipe.
    pub(super) fn read(file: &Path) -> Result<Self, CommandError> {
        let secret =
            ClusterSecret::load(file).map_err(|error| CommandError::usage(causes(&error)))?;
        Ok(Self { authority: secret.authority(file), admin_token: secret.admin_token() })
    }
}

fn write_credentials(args: &CredentialsArgs) -> Result<(), CommandError> {
    let secret = Derived::read(&args.file)?;
    let dir = files::absolute(&args.out)?;
    let endpoints: Vec<_> = args.addresses.iter().map(Address::url).collect();
    let contents = [
        (CA, secret.authority.pem().to_owned()),
        (ADMIN_TOKEN, secret.admin_token + "\n"),
        (ADMIN_ENV, admin_env(&endpoints, &dir.join(CA), &dir.join(ADMIN_TOKEN))),
    ];
    // A repeated command finds its own files.
    let mut missing = Vec::new();
    for (name, text) in &contents {
        let path = args.out.join(name);
        if path.symlink_metadata().is_err() {
            missing.push((path, text));
        } else if files::read(&path).ok().as_ref() != Some(text) {
            return Err(exists(&path));
        }
    }
    missing.iter().try_for_each(|(path, text)| write_new(path, text))?;
    contents.iter().for_each(|(name, _)| print::line(args.out.join(name).display()));
    let environment = quote::argument(dir.join(ADMIN_ENV).display());
    print::note(format!("next: `. {environment}` connects your shell. Applications need {CA}"));
    Ok(())
}

/// Writes a file that only its owner can read, and creates its directory.
fn write_new(path: &Path, text: &str) -> Result<(), CommandError> {
    let written = || -> io::Result<()> {
        let path = std::path::absolute(path)?;
        let dir = path.parent().unwrap_or(&path);
        create_dir_all_synced(dir, DEFAULT_MODE)?;
        let mut file = NamedTempFile::new_in(dir)?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        file.persist_noclobber(&path)?;
        sync_parent(&path)
    };
    written().map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => exists(path),
        _ => CommandError::file("written", path, &error),
    })
}

fn exists(path: &Path) -> CommandError {
    CommandError::usage(format!(
        "{} exists and is not changed, since a cluster may need it: give another path, or move it away",
        path.display()
    ))
}
