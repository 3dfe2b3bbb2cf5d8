//! The settings of `tetrarch serve`. Each is declared here, once.
//!
//! ```text
//! /// The help.
//! key: Type = parser, "PLACEHOLDER", default VALUE;
//! key: Option<Type> = parser, "PLACEHOLDER", example VALUE;
//! ```
//!
//! The flag, the variable, the key in the file, the sample file and a field of [`Values`] derive
//! from the declaration. `VALUE` is written as for the flag, and `[default]` in the help shows it. A
//! `bool` is a switch, and a placeholder that ends with `,...` marks a list.
//!
//! Promises: the compiler warns of a setting that [`super::checks`] does not read.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use super::LogFormat;
use super::checks::SettingsResolver;
use super::declaration::{Declaration, declare_settings, name_of_key};
use super::parsers::{
    Requirement, backup_interval, backup_place, count, duration_or_never, duration_or_zero,
    etcd_age, etcd_interval, etcd_listeners, etcd_request_size, etcd_urls, finalization_delay,
    host_names, idle_time, log_filter, log_format, number, origins, path, requirement,
    segment_size, socket_address, source_address, switch, text, token_sha256, zone,
};
use crate::units::{KIB, MIB, MS, duration_in, size_in};
use tetrarch_backup::Location;
use tetrarch_model::Slot;
use tetrarch_model::limits::{
    ETCD_REQUEST_BYTES_DEFAULT, ETCD_TXN_OPS_DEFAULT, ETCD_TXN_OPS_MAX, REPLICAS_DEFAULT,
};
use tetrarch_placement::TokenHash;
use tetrarch_runtime::limits::EVENTUAL_LOG_BYTES;

declare_settings! {
    /// The data directory [default: tetrarch in the user's directory for data, usually
    /// ~/.local/share]; required with --node, --founders or --join.
    data_dir: Option<PathBuf> = path, "DIR", example "/var/lib/tetrarch";

    /// The address to listen on [default]; port 0 lets the system choose.
    listen: SocketAddr = socket_address, "IP:PORT", default "127.0.0.1:7101";

    /// The address for other nodes and clients [default: as in --founders, else as --listen; a
    /// member that listens on all addresses keeps its last one].
    advertise: Option<String> = text, "HOST:PORT", example "10.0.0.1:7101";

    /// The local address of connections to other nodes [default: the system's choice].
    peer_source: Option<IpAddr> = source_address, "IP", example "10.0.0.1";

    /// Serves a namespace with the layout etcd or kubernetes through etcd's v3 API at this address;
    /// can be repeated.
    etcd_listen: Option<Vec<(String, SocketAddr)>> = etcd_listeners, "NAME=IP:PORT,...",
        example "etcd=127.0.0.1:2379";
    /// A URL that MemberList reports for this node and namespace; can be repeated [default: the
    /// node's host with the port of the listener].
    etcd_advertise_url: Option<Vec<(String, String)>> = etcd_urls, "NAME=URL,...",
        example "etcd=https://kv.example:2379";
    /// Rejects etcd clients without a certificate from --tls-ca or --etcd-trusted-ca.
    etcd_client_cert_auth: bool = switch, "BOOL", default false;
    /// The CA of existing etcd clients. Its certificates can use all keys that the etcd listeners
    /// serve, and nothing else. Implies --etcd-client-cert-auth.
    etcd_trusted_ca: Option<PathBuf> = path, "FILE", example "/etc/kubernetes/pki/etcd/ca.crt";
    /// The largest write through etcd's API, up to 3000KiB [default].
    etcd_max_request_bytes: usize = etcd_request_size, "BYTES", default ETCD_REQUEST_BYTES_DEFAULT;
    /// The most operations in a transaction of etcd's API [default].
    etcd_max_txn_ops: usize = count(1..=ETCD_TXN_OPS_MAX as u64), "N", default ETCD_TXN_OPS_DEFAULT;
    /// Compacts the history of these namespaces at this age, such as 1h, or never [default].
    etcd_compact_after: Option<Duration> = etcd_age, "TIME|never", default "never";
    /// How often an idle watch of etcd's API gets its progress, if it asks for that [default].
    etcd_progress_every: Duration = etcd_interval, "DURATION", default "10m";
    /// The node's certificate in PEM format: clients and other nodes then connect by TLS. The node
    /// reloads changed files without a restart.
    tls_cert: Option<PathBuf> = path, "FILE", example "/etc/tetrarch/node-1.pem";

    /// The private key of the certificate.
    tls_key: Option<PathBuf> = path, "FILE", example "/etc/tetrarch/node-1-key.pem";

    /// The CA certificates that nodes and client certificates are verified with; without --tls-cert, beside the CA
    /// of the cluster secret.
    tls_ca: Option<PathBuf> = path, "FILE", example "/etc/tetrarch/ca.pem";

    /// Whether TLS is required or optional, for a cluster that is changing to TLS [default: required with --tls-cert,
    /// and with --cluster-secret-file beyond loopback unless --insecure].
    tls: Option<Requirement> = requirement, "required|optional", example "required";

    /// A file from `tetrarch secret create`, the same for all nodes. Without --tls-cert, the node issues its own
    /// certificate from it, and requires tokens. Without TLS, nodes authenticate each other with it.
    cluster_secret_file: Option<PathBuf> = path, "FILE", example "/etc/tetrarch/cluster.secret";

    /// Lets a single node beyond loopback that has no other protection create and use the cluster secret
    /// `cluster.secret` in its data directory.
    create_secret: bool = switch, "BOOL", default false;

    /// Whether other nodes must prove that they have the secret: required, or optional for a
    /// cluster whose nodes are getting it [default: required with --cluster-secret-file].
    peer_proof: Option<Requirement> = requirement, "required|optional", example "required";

    /// Lets the node listen beyond loopback without TLS or without tokens. Anybody in the network can then read and
    /// change all data.
    insecure: bool = switch, "BOOL", default false;

    /// A file with the token of an administrator: the cluster then requires tokens, and a node that
    /// joins presents this one.
    admin_token_file: Option<PathBuf> = path, "FILE", example "/etc/tetrarch/admin.token";

    /// The SHA-256 of an administrator's token, in place of --admin-token-file: the cluster then
    /// requires tokens, and the node does not know the token.
    admin_token_sha256: Option<TokenHash> = token_sha256, "HEX",
        example "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

    /// Serves `/metrics` without a token.
    open_metrics: bool = switch, "BOOL", default false;

    /// Names by which clients reach this node, besides its own address. They are in the certificate that it issues.
    /// A node without TLS and tokens answers no other name, if it has these or listens only on loopback.
    host_names: Option<Vec<String>> = host_names, "NAME,...", example "kv.example";

    /// Other origins whose web pages may use this node, such as https://app.example (CORS).
    cors_origins: Option<Vec<String>> = origins, "ORIGIN,...", example "https://app.example";

    /// The audit log, a file: administrative changes and refused requests, one JSON object a line.
    audit_log: Option<PathBuf> = path, "FILE", example "/var/log/tetrarch/audit.log";

    /// Records all requests in the audit log.
    audit_data: bool = switch, "BOOL", default false;

    /// Enables scheduled backups to this location, as for `tetrarch backup
    /// create`. Give the same to all nodes.
    backup_to: Option<Location> = backup_place, "LOCATION", example "s3://my-bucket/my-cluster";

    /// The time from one backup to the next, such as 30m [default].
    backup_every: Duration = backup_interval, "DURATION", default "24h";

    /// For how many intervals of backup-every to keep backups [default: all].
    backup_keep: Option<usize> = count(1..=1_000_000), "N", example 7;

    /// A file with an existing token for scheduled backups, of a user with the role backup or admin
    /// [default: the admin token, or else the node's certificate].
    backup_token_file: Option<PathBuf> = path, "FILE", example "/etc/tetrarch/backup.token";

    /// The node's id, at least 1, never used before [default: that of the data directory]; required
    /// in a new directory with --founders or --join. from-hostname takes it from a host name: node
    /// 1 runs on tetrarch-0.
    node: Option<String> = text, "N|from-hostname", example 1;

    /// Bootstraps a cluster of these members; give the same list to all of them [default: without
    /// --node and --join, a new directory gets a cluster of one node].
    founders: Option<String> = text, "ID=HOST:PORT,...",
        example "1=10.0.0.1:7101,2=10.0.0.2:7101,3=10.0.0.3:7101";

    /// How long all founders must be connected before they create a cluster, so that the members of
    /// an existing one can refuse them [default: 5s; 2s on loopback addresses; 0s for one founder].
    founding_wait: Option<Duration> = duration_or_zero, "TIME", example "5s";

    /// Other nodes that may belong to an existing cluster. The founders create a cluster only after
    /// each of these whose name resolves has answered that it has none.
    founding_probe: Option<String> = text, "URL,...", example "http://10.0.0.4:7101";

    /// Joins the cluster of these members instead. With --founders, only a node that is not among
    /// those joins, so that all nodes can have the same settings.
    join: Option<String> = text, "URL,...", example "http://10.0.0.1:7101";

    /// The node's zone, from the widest part to the narrowest, such as north/rack-2: replicas of a
    /// key are put into different zones.
    zone: Option<String> = zone, "ZONE", example "north/rack-2";

    /// Joins as a read replica, which has all data and no vote: it serves stale reads,
    /// sessions and watches, and no write waits for it.
    reader: bool = switch, "BOOL", default false;

    // Until then every node can go back to the older release.
    /// How long every node must have run before an upgrade is finalized without `tetrarch cluster
    /// finalize`, or never; the longest time of all nodes counts [default].
    finalize_after: Option<Duration> = finalization_delay, "TIME|never", default "24h";

    /// The time between two background comparisons of the replicas of a group that this node leads, or
    /// never [default].
    verify_every: Option<Duration> = duration_or_never, "TIME|never", default "10m";

    /// The number of groups of a new cluster, which can have up to 2,000 [default: one per node, also as nodes come and go].
    groups: Option<u64> = number(1..=u64::from(Slot::COUNT)), "N", example 3;

    /// The replication factor of a new cluster, once there are enough nodes [default].
    replicas: Option<String> = text, "N", example REPLICAS_DEFAULT;

    /// The heartbeat interval in milliseconds [default: 300; 1000 above 300 groups].
    heartbeat_ms: Option<Duration> = duration_in(MS, 50..=60_000), "MS", example 300;

    /// Quiesces idle groups: on, off, or the idle time in milliseconds [default].
    quiesce: Option<Duration> = idle_time, "ON|OFF|MS", default "on";

    // The default is large enough that preallocation is rare, and small enough that segments are
    // soon free for reuse.
    /// The size of a log segment in MiB [default].
    segment_mib: u64 = segment_size, "MIB", default 16;

    // The log may be three times as large if the data is, and the disk stores it in addition to the data.
    /// The size of the node's log in MiB above which that of its largest group is purged [default].
    checkpoint_after_mib: u64 = size_in(MIB, 1..=65_536), "MIB", default 64;

    // With the default, a follower that was unreachable for a moment needs no snapshot.
    /// Log entries kept for lagging followers although a checkpoint covers them, within a quarter of
    /// --checkpoint-after-mib [default].
    log_keep_entries: u64 = number(16..=10_000_000), "N", default 4096;

    /// The log kept of one eventual namespace, in KiB [default]; a node that was away for longer
    /// receives rows.
    eventual_log_kib: u64 = size_in(KIB, 1..=1024 * 1024), "KIB",
        default EVENTUAL_LOG_BYTES / KIB.factor;

    /// The memory for request bodies, results and unsent events, in MiB; beyond it requests wait or
    /// get 503 [default: 256; at most a quarter of the memory of the machine or container, and at
    /// least a 32nd].
    memory_budget_mib: Option<u64> = size_in(MIB, 16..=1024 * 1024), "MIB", example 256;

    /// The most watches that the node serves, of both APIs together [default: 20000].
    max_watches: Option<usize> = count(1..=10_000_000), "N", example 100_000;

    // The maximum is more than the largest machines have processors.
    /// The threads that serve requests [default: one per CPU core]; fewer if other processes
    /// need the machine too.
    worker_threads: Option<usize> = count(1..=1024), "N", example 2;

    /// The format of log lines: text or json [default].
    log_format: LogFormat = log_format, "FORMAT", default "text";

    // openraft logs every failed call to an unreachable node.
    /// The log filter: a level or directives [default].
    log_level: String = log_filter, "LEVEL", default "info,openraft=error";
}
