//! `tetrarch serve --check`: examines the files, directories and addresses that the settings name.
//!
//! Promises: nothing is written or locked, and no port of the node is taken, so the node may run meanwhile. Files
//! are read by the functions that a start uses.

use std::net::{IpAddr, TcpListener};
use std::path::Path;

use rustix::fs::{Access, access};

use super::administrator::{AdminToken, read_token};
use super::limits::CHECK_BACKUPS_MAX;
use tetrarch_backup::{Location, Repository};
use tetrarch_config::{Config, Findings};
use tetrarch_http::AuditLog;
use tetrarch_peer::ClusterSecret;
use tetrarch_runtime::{Env, boxed, causes};

/// Returns all problems that the node would meet.
#[boxed(?Send)]
pub async fn check(config: Config) -> Findings {
    let (env, security) = (Env::system(), &config.security);
    let (mut errors, mut warnings) = (Vec::new(), Vec::new());
    // The node creates a new secret when it starts, so nothing can be wrong with that one.
    if !security.secret.as_ref().is_some_and(|secret| secret.is_new) {
        match super::security::certificates(&config, &env) {
            Ok(tls) => {
                let hosts = super::security::hosts(&config);
                warnings.extend(tls.iter().flat_map(|tls| tls.missing_hosts(&hosts)));
            }
            Err(error) => errors.push(causes(&error)),
        }
        let secrets = security.secret.iter();
        errors.extend(secrets.filter_map(|secret| failure(ClusterSecret::load(&secret.file))));
        errors.extend(failure(AdminToken::load(&config)));
        // All three may read the secret.
        errors.dedup();
    }
    warnings.extend(super::etcd::shared_ca_warning(&config));
    if config.etcd.requires_client_cert && !security.requires_tokens() {
        warnings.push(format!(
            "unless the cluster requires authentication, {}",
            super::etcd::OPEN_WARNING
        ));
    }
    errors.extend(failure(super::missing_files::check_first_start(&config.data_dir)));
    errors.extend(security.audit.iter().filter_map(|audit| failure(AuditLog::check(&audit.file))));
    if let Some(file) = config.backup.as_ref().and_then(|backup| backup.token_file.as_ref()) {
        errors.extend(failure(read_token(file, "backup-token-file")));
    }
    errors.extend(
        unwritable("data-dir", &config.data_dir, usize::MAX)
            .or_else(|| failure(super::security::check_owner(&config.data_dir))),
    );
    // The node creates its data directory, but no other one for the audit log.
    let audit = security.audit.iter().filter(|it| it.file.parent() != Some(&config.data_dir));
    errors.extend(audit.filter_map(|audit| unwritable("audit-log", &audit.file, 1)));
    errors.extend(foreign("listen", config.listen.ip()));
    errors.extend(config.peer_source.and_then(|ip| foreign("peer-source", ip)));
    errors.extend(config.etcd.listeners.iter().filter_map(|it| foreign("etcd-listen", it.1.ip())));
    if let Some(backup) = &config.backup {
        let problem = unusable(backup.schedule.place.clone(), &env);
        let problem = tokio::time::timeout(CHECK_BACKUPS_MAX, problem).await.unwrap_or_else(|_| {
            Some(format!("{} does not respond: check the network", backup.schedule.place))
        });
        warnings.extend(problem.map(|problem| format!("scheduled backups will fail: {problem}")));
    }
    Findings { errors, warnings }
}

fn failure<T>(result: Result<T, impl std::error::Error + 'static>) -> Option<String> {
    result.err().map(|error| causes(&error))
}

/// Returns why this user cannot write a path, of which the node creates at most the last `created` parts.
pub(super) fn unwritable(setting: &str, path: &Path, created: usize) -> Option<String> {
    let path = std::path::absolute(path).ok()?;
    let mut candidates = path.ancestors().take(created.saturating_add(1));
    let Some(existing) = candidates.find(|part| !matches!(part.try_exists(), Ok(false))) else {
        return Some(format!(
            "the directory of {} ({setting}) is missing: create it",
            path.display()
        ));
    };
    let error = access(existing, Access::WRITE_OK).err()?;
    let remedy = if existing == path {
        "make the node's user its owner"
    } else {
        "mount or create it for the node's user"
    };
    Some(format!("cannot write to {} ({setting}): {error}; {remedy}", path.display()))
}

/// Returns why an address is not one of this machine.
fn foreign(setting: &str, ip: IpAddr) -> Option<String> {
    let error = TcpListener::bind((ip, 0)).err().filter(|_| !ip.is_unspecified())?;
    Some(format!("cannot use {ip} ({setting}): {error}; give an address of this machine"))
}

/// Returns why a directory for backups cannot be written, or a bucket cannot be listed.
async fn unusable(location: Location, env: &Env) -> Option<String> {
    match location {
        Location::Directory(path) => {
            env.tasks.blocking(move || unwritable("backup-to", &path, usize::MAX)).await
        }
        Location::Bucket(_) => {
            failure(async { Repository::open(&location)?.is_empty().await }.await)
        }
    }
}
