//! Limits of the module `app`.

use std::time::Duration;

use tetrarch_peer::limits::{PEER_DESCRIPTORS_MAX, PEER_HANDSHAKES_MAX};
use tetrarch_placement::limits::NODES_MAX;
use tetrarch_runtime::limits::{DESCRIPTORS_KEPT_MAX, DESCRIPTORS_KEPT_MIN};

const _: () = assert!(
    DESCRIPTORS_KEPT_MIN + NODES_MAX * PEER_DESCRIPTORS_MAX <= DESCRIPTORS_KEPT_MAX,
    "the reserved descriptors suffice for the log and for the connections of the largest cluster"
);

const _: () = assert!(NODES_MAX <= PEER_HANDSHAKES_MAX, "all nodes can connect at once");

/// How often a node compares its connections with the catalog.
pub const PEERS_TICK: Duration = Duration::from_millis(500);

/// Interval between two attempts to join or to announce an address.
pub const ANNOUNCE_RETRY: Duration = Duration::from_millis(500);

/// How often joining is attempted before the node stops with the reason.
pub const JOIN_RETRIES: u32 = 20;

/// How often a joining node checks whether it has all that it will get.
pub const ACTIVATION_CHECK_EVERY: Duration = Duration::from_millis(500);

/// How long the nodes that `join` names may take to say which cluster they belong to.
pub const JOIN_PROBE_MAX: Duration = Duration::from_secs(2);

/// How long the lookup of a name in `founding-probe` may take before it is begun again. A silent name server costs 5 s
/// for each search domain, and a name that does not exist is tried with all of them.
pub const FOUNDING_LOOKUP_MAX: Duration = Duration::from_secs(120);

/// How long each request to a node in `founding-probe` may take.
pub const FOUNDING_PROBE_MAX: Duration = Duration::from_secs(15);

/// How long the first founder waits for its backup location before it reports that there is no answer.
pub const FOUNDING_BACKUPS_MAX: Duration = Duration::from_secs(10);

/// The pause before it reads a backup location again that has failed.
pub const FOUNDING_BACKUPS_RETRY: Duration = Duration::from_secs(2);

/// How long a planned stop waits for the transfer of its leaderships.
pub const STOP_LEADER_TRANSFER_MAX: Duration = Duration::from_secs(2);

/// How long flushing and closing may take before the process is aborted.
pub const STOP_MAX: Duration = Duration::from_secs(30);

/// How long a stop waits for requests in progress before it stops their groups, which ends them.
pub const STOP_ANSWERS_MAX: Duration = Duration::from_secs(1);

/// How long a stop waits for requests in progress after that.
pub const STOP_REQUESTS_MAX: Duration = Duration::from_secs(6);

/// How often a node checks that the cluster accepts the token of its `admin-token-file`.
pub const ADMIN_TOKEN_RETRY: Duration = Duration::from_secs(1);

/// How long the cluster may take to accept it.
pub const ADMIN_TOKEN_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the cluster may take to answer a request of a scheduled backup, besides the transfer of rows.
pub const BACKUP_REQUEST_MAX: Duration = Duration::from_secs(10);

/// How long `serve --check` waits for the backup location.
pub const CHECK_BACKUPS_MAX: Duration = Duration::from_secs(10);

/// How often a node whose etcd listeners require certificates checks that the cluster requires authentication.
pub const OPEN_CHECK_EVERY: Duration = Duration::from_secs(1);

/// How often it reports that the cluster does not.
pub const OPEN_REPORT_EVERY: Duration = Duration::from_secs(60);
