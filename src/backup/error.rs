//! Why a backup was not made, read or restored.

pub(super) mod choice;
pub(super) mod homes;

use tetrarch_client::ClientError;
use tetrarch_model::codec::CodecError;
use tetrarch_storage::checkpoint::RowStreamError;

use super::limits::LOCK_EXPIRES;
use super::store_errors::{
    is_certificate_refused, is_full, is_incomplete_listing, is_kept_by_bulk_delete,
};
use choice::ChoiceError;
use homes::HomeError;

/// Why a backup was not made, read or restored.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// A scheduled backup would take space that its node needs.
    #[error(
        "the backup location is on the disk of the data directory, and the node needs the rest of that disk: remove \
         old backups, or set `backup-to` to another disk"
    )]
    NodeNeedsDiskSpace,
    /// An address has an unknown form.
    #[error(
        "{0:?} is not a backup location: give a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or \
         az://CONTAINER/PREFIX"
    )]
    Address(String),
    /// The environment has no credentials for an object store.
    #[error(
        "there are no credentials for {location}: {advice}, or see `Object stores` in docs/guides/backups.md"
    )]
    Credentials {
        /// The location.
        location: String,
        /// What to do.
        advice: &'static str,
    },
    /// A variable of an object store has an impossible value.
    #[error("the environment variable {name} {fault}: correct it, or remove it")]
    Variable {
        /// The name of the variable. Its value may be a secret.
        name: String,
        /// What is wrong.
        fault: &'static str,
    },
    /// A call on the location has not returned.
    #[error(
        "{0} does not answer: check its file system or its network; backups resume when it answers"
    )]
    Hangs(String),
    /// The code of backups or one of its libraries has panicked.
    #[error(
        "an internal error ended the backup ({0}): check the settings of the backup location, and report it"
    )]
    Panic(String),
    /// The lock of a bucket is still there after a change.
    #[error(
        "the lock of {location} was not released ({reason}): other commands may have to wait for up to {} minutes",
        LOCK_EXPIRES.as_secs() / 60
    )]
    NotReleased {
        /// The location.
        location: String,
        /// The error of the store.
        reason: String,
    },
    /// A chunk cannot be read although it was written again.
    #[error(
        "{0} is in an archive class, in which it cannot be read: let the store keep backups in a class with \
         immediate access"
    )]
    Archived(String),
    /// The location for backups cannot be used.
    #[error("cannot use {location}: {}", location_advice(location, source))]
    Location {
        /// The location.
        location: String,
        /// The cause.
        #[source]
        source: object_store::Error,
    },
    /// The location is the data directory of a node.
    #[error("{0} is the data directory of a node: give another directory for backups")]
    DataDirectory(String),
    /// Another process adds or removes backups.
    #[error("another process is changing the backups in {0}: wait until it has finished")]
    Busy(String),
    /// Another process has the lock of a bucket.
    #[error(
        "another process is changing the backups in {location}: wait until it has finished, or {} minutes if it was \
         killed",
        LOCK_EXPIRES.as_secs() / 60
    )]
    Locked {
        /// The location.
        location: String,
    },
    /// The lock of a bucket could not be renewed in time.
    #[error(
        "the lock of {0} was lost, since the store did not answer for minutes: run the command again"
    )]
    LockLost(String),
    /// An object of the backup cannot be read or written.
    #[error("cannot {action} {object} in {location}: {}", object_advice(location, source))]
    Object {
        /// What was tried.
        action: &'static str,
        /// The name of the object.
        object: String,
        /// The location.
        location: String,
        /// The cause.
        #[source]
        source: Box<object_store::Error>,
    },
    /// The program ends.
    #[error("the backup was stopped: run the command again")]
    Stopped,
    /// A clean-up was refused or not completed.
    #[error(transparent)]
    Prune(#[from] PruneError),
    /// The clean-up after a failed backup has not removed all unused chunks.
    #[error("unused chunks stay in the backup location until the next clean-up")]
    NotCleanedUp(#[source] Box<Self>),
    /// There is no such backup.
    #[error("there is no backup {0}: `tetrarch backup list` shows all")]
    Missing(String),
    /// An object does not have what was written.
    #[error("{object} is damaged ({reason}): use another backup")]
    Damaged {
        /// The name of the object.
        object: String,
        /// What is wrong.
        reason: String,
    },
    /// A newer release has made the backup.
    #[error(
        "the backup has format {found}, and this release reads format {known}: use a newer one"
    )]
    Format {
        /// The format of the backup.
        found: u32,
        /// The newest format that this release reads.
        known: u32,
    },
    /// No node gave the rows of a group.
    #[error("cannot read group {group}")]
    Group {
        /// The group.
        group: u64,
        /// The error of the last node.
        #[source]
        source: ClientError,
    },
    /// The location has no clear source for a restore.
    #[error(transparent)]
    Choice(#[from] ChoiceError),
    /// A home is missing, or cannot be restored as wanted.
    #[error(transparent)]
    Home(#[from] HomeError),
    /// The cluster is no longer the one that was read.
    #[error(
        "the cluster went back to a snapshot meanwhile, or the endpoints lead to different copies of it: check them, and run the command again"
    )]
    OtherHistory,
    /// The advertised address of the node with the schedule leads elsewhere.
    #[error(
        "another copy of this cluster answers at {0}, the advertised address of this node: correct `advertise`, or \
         make a separate cluster of the copy with `tetrarch recover`"
    )]
    OtherProcess(String),
    /// The cluster cannot add a mark to its lineage.
    #[error(
        "no restore point was made, since the system group has not taken a write in time: `tetrarch cluster health` or \
         the log of the node says why"
    )]
    Unmarked,
    /// Namespaces change all the time.
    #[error("namespaces were created, changed or deleted meanwhile: run the command again")]
    Changing,
    /// The cluster no longer has the changes of some groups.
    #[error(
        "there is no common point in time: the nodes no longer have all changes of the groups {0:?} since these were \
         read. A restart ends the hold of a backup on them, and release 0.6.0 takes no holds. Read faster \
         (--limit), or keep changes longer (`tetrarch ns set NAME --history 1h`)"
    )]
    Gone(Vec<u64>),
    /// The nodes have given up the changes of a group for disk space.
    #[error(
        "the nodes have too little disk space to keep the changes of group {0} until the backup has read them: \
         free disk space, read faster (--limit), or back up when clients write less"
    )]
    NoSpaceForChanges(u64),
    /// No restore point can follow the last one.
    #[error("a full backup is needed, since {0}")]
    NeedsFullBackup(String),
    /// The rows of a group did not arrive whole.
    #[error("the rows of group {group} did not arrive completely: run the command again")]
    Rows {
        /// The group.
        group: u64,
        /// The cause, if it was not a lost connection.
        #[source]
        source: Option<RowStreamError>,
    },
    /// A row has an unknown form.
    #[error(
        "group {group} has a row that this release cannot read: use the release of the cluster"
    )]
    Row {
        /// The group.
        group: u64,
        /// The cause.
        #[source]
        source: CodecError,
    },
    /// A request to the cluster failed.
    #[error("{what}")]
    Cluster {
        /// What failed.
        what: String,
        /// The cause.
        #[source]
        source: ClientError,
    },
    /// The backup has no such namespace.
    #[error("the backup has no namespace {0}")]
    NoNamespace(String),
    /// The target has keys, which a restore must not change.
    #[error(
        "the namespace {name} of the cluster has keys already: give the restored one another name (--ns NAME=OTHER), or \
         first run `{command}`",
        name = .0,
        command = emptying_command(.0)
    )]
    NotEmpty(String),
    /// A node lacks the disk space for a restore.
    #[error(
        "node {node} has {free_mib} MiB of free disk space, and the restore needs about {needed_mib} MiB there, so \
         nothing was written: enlarge the disk, restore fewer namespaces (--ns), or try it with --skip-disk-check"
    )]
    NoDiskSpace {
        /// The node.
        node: u64,
        /// The estimated need.
        needed_mib: u64,
        /// The free space.
        free_mib: u64,
    },
    /// The target has a part of other data.
    #[error(
        "the namespace {namespace} has an unfinished restore of other data, from the backup {backup}: continue it \
         with the command that began it, if `backup list` still shows that backup; otherwise abort it with `tetrarch \
         ns abort-restore {namespace}`, and restore again"
    )]
    OtherSource {
        /// The namespace in the cluster.
        namespace: String,
        /// The backup that it is being restored from.
        backup: String,
    },
    /// A restore has failed after it had closed its namespaces.
    #[error(
        "the restore is not finished, and its namespaces answer 503: run the same command again to continue (over a \
         slow link with a longer --timeout), or abort it with `tetrarch ns abort-restore NAME`"
    )]
    Interrupted(#[source] Box<Self>),
    /// A restore may not write any more.
    #[error(
        "another process has taken this restore over, or it was aborted: `tetrarch ns list` shows the state"
    )]
    Superseded,
    /// The leases of a large backup cannot be stored.
    #[error("cannot use a temporary file: set TMPDIR to a directory with free space")]
    TemporaryFile(#[source] std::io::Error),
    /// The target is a namespace of another kind.
    #[error(
        "namespace {0} exists with another mode, type or layout: restore it under another name (--ns NAME=NEW)"
    )]
    OtherKind(String),
    /// The mode of a namespace changed while the backup was made.
    #[error("the mode of namespace {0} was switched meanwhile: run the command again")]
    Switched(String),
    /// Two namespaces cannot have one target.
    #[error("two namespaces cannot both become {0}: give each a name of its own")]
    SameTarget(String),
    /// The cluster refused a key.
    #[error("key {key:?} of namespace {namespace} was refused: {reason}")]
    Refused {
        /// The namespace.
        namespace: String,
        /// The key, as text.
        key: String,
        /// The reason of the cluster.
        reason: String,
    },
}

impl BackupError {
    /// Returns the error of a group whose replicas have all failed.
    pub(crate) fn unreadable(group: u64, errors: Vec<ClientError>) -> Self {
        Self::Group { group, source: errors.into_iter().next().unwrap_or(ClientError::TimeUp) }
    }
}

/// Returns the command that removes all keys of a namespace. `default` cannot be deleted.
fn emptying_command(namespace: &str) -> String {
    match namespace {
        "default" => "tetrarch kv delete --ns default --prefix '' --yes".to_owned(),
        other => format!("tetrarch ns delete {other} --yes"),
    }
}

/// What to do about a lack of space. The cluster's health knows the failure of a schedule by the first words.
const FULL_ADVICE: &str = "the backup location is full; give it more space, or, if it has backups, remove old ones \
                           and unused chunks with `tetrarch backup prune --keep N LOCATION`";

/// What to do if a bucket does not even take the empty object of a lock.
const NO_SPACE_FOR_LOCK_ADVICE: &str = "the backup location is full; give it more space, or run `tetrarch backup prune \
                                        --keep N --no-lock LOCATION` while no backup runs. If it has no backup yet, \
                                        delete its folder `chunks` instead";

const CERTIFICATE_ADVICE: &str = "its TLS certificate is refused; set SSL_CERT_FILE to a file with the CA of the store \
                                  or its self-signed certificate, and check that the certificate has not expired and \
                                  has the host of the endpoint as a subjectAltName";

/// Returns what to do about a location that cannot be used.
fn location_advice(location: &str, error: &object_store::Error) -> &'static str {
    let is_bucket = location.contains("://");
    if is_full(error) && is_bucket {
        NO_SPACE_FOR_LOCK_ADVICE
    } else if is_full(error) {
        FULL_ADVICE
    } else if is_certificate_refused(error) {
        CERTIFICATE_ADVICE
    } else if is_bucket {
        "check the environment variables with its address and credentials"
    } else {
        "give a directory that this user may write to"
    }
}

/// Returns what to do about an object that cannot be read or written.
fn object_advice(location: &str, error: &object_store::Error) -> &'static str {
    use object_store::Error;
    let text = error.to_string();
    let names = |codes: &[&str]| codes.iter().any(|code| text.contains(code));
    match error {
        _ if is_full(error) => FULL_ADVICE,
        _ if is_certificate_refused(error) => CERTIFICATE_ADVICE,
        _ if is_incomplete_listing(error) => {
            "check the endpoint and any proxy before it; a store with S3's protocol must support ListObjectsV2"
        }
        _ if names(&["InvalidObjectState", "BlobArchived"]) => {
            "it is in an archive class; bring it back with the tools of the store, or use a newer backup"
        }
        _ if names(&["RetentionPolicyNotMet", "retentionPolicyNotMet", "BlobImmutable"]) => {
            "the store retains it; keep backups for longer than the retention period"
        }
        _ if names(&["SlowDown", "ServerBusy", "Too Many Requests"]) => {
            "the store asks for fewer requests; run the command again later"
        }
        _ if is_kept_by_bulk_delete(error) => {
            "the store refuses to delete it; check the permissions, and keep backups for longer than any retention period"
        }
        Error::NotFound { .. } => "check that the backup location exists, or use another backup",
        Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => {
            "check the credentials and their permissions"
        }
        // The library does not tell a refused list from other failures.
        _ if location.contains("://") => {
            "check its address, the credentials and their permissions, and run the command again"
        }
        _ => "check its free space, and run the command again",
    }
}

impl BackupError {
    /// Returns whether another process keeps this one from its change, which may be repeated later.
    pub fn is_locked(&self) -> bool {
        matches!(self, Self::Busy(_) | Self::Locked { .. })
    }

    /// Returns whether the location lacks space.
    pub fn is_full(&self) -> bool {
        match self {
            Self::NodeNeedsDiskSpace => true,
            Self::Location { source, .. } => is_full(source),
            Self::Object { source, .. } => is_full(source),
            _ => false,
        }
    }
}

/// Returns the conversion of a client's error.
pub(super) fn failed(what: &str) -> impl Fn(ClientError) -> BackupError + Copy {
    move |source| BackupError::Cluster { what: what.to_owned(), source }
}

/// Why a clean-up was refused or not completed.
#[derive(Debug, thiserror::Error)]
pub enum PruneError {
    /// The manifest of a backup that stays is damaged.
    #[error(
        "nothing was removed, since the manifest of backup {0} is damaged and its chunks are not known: put a \
         copy of it back, or remove it with `tetrarch backup prune --remove {0}`"
    )]
    Damaged(String),
    /// The order names a cluster without backups.
    #[error("there is no backup of cluster {0}: `tetrarch backup list` shows the clusters")]
    NoCluster(String),
    /// The order would leave a cluster without a backup.
    #[error(
        "nothing was removed, since no backup of cluster {0} would be left that can be restored: make another \
         backup first, or remove all with `--remove-cluster {0}`"
    )]
    LastOfCluster(String),
    /// The order would leave the location without a backup.
    #[error(
        "nothing was removed, since no backup would be left that can be restored: make another backup first, or \
         delete the whole backup location"
    )]
    LastOfLocation,
    /// The order would remove the only copy of a home.
    #[error(
        "nothing was removed, since only backup {id} has the home {name}, which the later ones lack: make a backup \
         when that home is back, or after `tetrarch ns delete {name}`"
    )]
    LastOfHome {
        /// The id of the backup.
        id: String,
        /// The name of the namespace.
        name: String,
    },
    /// The store lists a manifest whose removal it has confirmed.
    #[error(
        "the store has kept backup {0}, so its chunks stay too: run the command again when the store's retention \
         time has passed"
    )]
    Stayed(String),
    /// A backup appeared although the location was locked.
    #[error(
        "another process has added {0} meanwhile, so no chunk was removed: check that the file system has \
         working locks, and run the command again"
    )]
    Added(String),
    /// The backups changed while a full bucket had no lock.
    #[error(
        "another process has added or removed {0} while the bucket had no space for the lock, so nothing more was \
         removed: run the command again"
    )]
    Changed(String),
    /// Objects that were deleted without the lock could not be written back.
    #[error(
        "objects were deleted while the bucket had no space for the lock, another backup may have begun to use them, \
         and they cannot be written back ({0}): check each new backup with `tetrarch backup verify`"
    )]
    NotWrittenBack(String),
    /// A manifest or a point may still appear.
    #[error(
        "the store may still complete the failed write, which would need them: `tetrarch backup list` shows whether it has"
    )]
    Uncertain,
}
