//! Limits of the package `placement`.

use tetrarch_runtime::limits::KEY_BYTES_MAX;

const _: () = assert!(
    VALUE_BYTES_MAX + KEY_BYTES_MAX + 2048 <= 9 * 1024 * 1024 / 8,
    "a put must fit into an eighth of the smallest segment"
);

/// Most nodes of a cluster. Every node holds a replica of group 0 and a connection to every other
/// node, and neither has been designed for more.
pub const NODES_MAX: usize = 64;

/// Most node ids that a cluster ever assigns. Their entries stay in the catalog, which every node
/// holds in memory: this limits them to about a megabyte.
pub const NODES_KNOWN_MAX: usize = 4096;

/// Longest address of a node (`host:port`), in bytes: a DNS name has at most 253 characters.
pub const ADDRESS_BYTES_MAX: usize = 260;

/// Most links of one namespace's topology: enough for both directions between all nodes of a small
/// cluster. Limited because the catalog contains them.
pub const SITE_LINKS_MAX: usize = 256;

/// Longest value by default, in bytes.
pub const VALUE_BYTES_MAX: usize = 1024 * 1024;

/// Longest reason for stopping a mode switch, in bytes: the catalog contains it.
pub const SWITCH_REASON_BYTES_MAX: usize = 2048;

/// Most namespaces of a cluster, including deleted ones that are not completely removed. Each
/// change of the catalog writes it whole, and ten thousand entries are about a megabyte.
pub const NAMESPACES_MAX: usize = 10_000;

/// Namespaces beyond [`NAMESPACES_MAX`], from catalog format 4 on, for users that administer few.
pub const NAMESPACES_RESERVE: usize = 500;

/// Most ids of namespaces, including deleted ones. Only a restore goes beyond the reserve: it
/// replaces each namespace that exists by a new one.
pub const NAMESPACE_IDS_MAX: usize = 3 * NAMESPACES_MAX;

/// Longest id of a backup, or of its cluster, in bytes: the catalog contains them during a restore.
pub const RESTORE_SOURCE_BYTES_MAX: usize = 128;

/// Longest name of a namespace, in bytes: paths, log lines and labels contain it.
pub const NAMESPACE_NAME_BYTES_MAX: usize = 64;

/// Default time for which changes can be watched, in milliseconds: enough for a client to continue
/// after a restart.
pub const HISTORY_MS_DEFAULT: u64 = 300_000;

/// Longest time for which a change history can be requested, in milliseconds.
pub const HISTORY_MS_MAX: u64 = 90 * SHORT_HISTORY_MS_MAX;

/// The same before format 4. A longer history may outlast every process, so its retired parents also expire by the
/// wall clock.
pub const SHORT_HISTORY_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// How much longer such parents are kept, in milliseconds, since the wall clocks of the nodes differ.
pub const RETIRED_CLOCK_MARGIN_MS: u64 = 60_000;

/// Shortest time for which a change history is kept, in milliseconds, whatever the settings of the
/// namespaces. Locks are always recorded, and clients that wait for one read from the history.
pub const HISTORY_KEPT_MIN_MS: u64 = 60_000;

/// Most voters of the system group. Every change of the catalog waits for a majority of them; all
/// other nodes follow as learners.
pub const SYSTEM_REPLICAS_MAX: usize = 5;

/// Default time after which a silent node is replaced, in milliseconds: longer than a machine needs
/// to start again, also after an update.
pub const REPLACE_AFTER_MS_DEFAULT: u64 = 15 * 60 * 1000;

/// Shortest time after which a silent node is replaced, in milliseconds: a restart must not move
/// data.
pub const REPLACE_AFTER_MS_MIN: u64 = 10_000;

/// Fewest nodes of a cluster that replaces silent nodes by itself. With three, no node is left that
/// could take the replicas.
pub const REPLACE_NODES_MIN: usize = 4;

/// How long a node must have answered before it gets replicas or leaderships that it did not have,
/// in milliseconds. It also leaves time to name a node that has joined as a replacement.
pub const NODE_STABLE_MS: u64 = 5_000;

/// Most planned changes at a time: each costs the leader of its group a copy of the group's data.
pub const CHANGES_MAX: usize = 4;

/// Most of these changes that are of retired parents. The other places stay free for groups that serve.
pub const RETIRED_CHANGES_MAX: usize = CHANGES_MAX / 2;

/// The share of a node's free disk space that a new replica may take is one divided by this.
pub const FREE_SPACE_PART: u64 = 2;

/// How long a node may be silent before a change that adds a replica to it is undone, and before its
/// removal ends if that loses no eventual writes or an operator has given them up, in milliseconds.
pub const NODE_GONE_MS: u64 = 30_000;

/// Default for the bytes of replicas that a node sends in a second: a fraction of what a disk and a
/// network carry, so that clients hardly notice.
pub const COPY_BYTES_PER_S_DEFAULT: u64 = 64 * 1024 * 1024;

/// Lowest rate at which replicas can be sent, in bytes a second: a slower one would never end.
pub const COPY_BYTES_PER_S_MIN: u64 = 64 * 1024;

/// Most roles of a cluster. Each change of the catalog writes it whole, as for the limits below.
pub const ROLES_MAX: usize = 256;

/// Most rules of a role.
pub const RULES_MAX: usize = 32;

/// Most users of a cluster.
pub const USERS_MAX: usize = 1024;

/// Most tokens of a cluster.
pub const TOKENS_MAX: usize = 4096;

/// Tokens, and users, beyond their limits that `--admin-token-file` can add: one for each node.
pub const ACCESS_RESERVE: usize = NODES_MAX;

/// Longest name of a user or role, in bytes: log lines contain it.
pub const ACCESS_NAME_BYTES_MAX: usize = 64;

/// Longest label of a token, in bytes.
pub const ACCESS_LABEL_BYTES_MAX: usize = 128;

/// Longest prefix of keys in a rule, in bytes.
pub const ACCESS_PREFIX_BYTES_MAX: usize = 256;

/// Most groups that a running cluster can be set to.
pub const GROUPS_SET_MAX: u64 = 1024;

/// Most parents of one resharding. Each has a copier with buffers of its own.
pub const RESHARD_PARENTS_MAX: usize = 64;

/// Most children of one resharding. All must have started within the time limit of the first import.
pub const RESHARD_CHILDREN_MAX: usize = 64;

/// Most reshardings whose parents still serve old cursors.
pub const LINEAGES_MAX: usize = 1024;

/// How long all nodes must have answered before the groups follow their number: nodes often come in a row.
pub const AUTO_GROUPS_STABLE_MS: u64 = 15_000;

/// The average size above which groups are split, in bytes: a new replica takes two minutes by default.
pub const GROUP_BYTES_MAX: u64 = 8 << 30;

/// The average load above which groups are split: 100,000 writes a second, which keep an apply task busy.
pub const GROUP_LOAD_MAX: u64 = 100_000 * crate::planner::WRITE_COST_US;

/// Most groups for each node that load alone causes.
pub const BUSY_GROUPS_PER_NODE_MAX: u64 = 4;

/// Most listeners of a node for etcd's API.
pub const ETCD_LISTENERS_MAX: usize = 32;

/// Longest name of a cluster.
pub const CLUSTER_NAME_BYTES_MAX: usize = 64;

/// Most names of deleted namespaces whose floors the catalog keeps.
pub const DELETED_FLOORS_MAX: usize = 64;

/// How long the lease log is kept at most. It has the renewals of all namespaces, whatever their `history`. A continuous
/// backup that has paused for longer makes a new full backup.
pub const LEASE_LOG_KEPT_MS_MAX: u64 = 60 * 60 * 1_000;

/// Most ceilings of a cluster: as many as it can have roles. Each node matches all names against them once a second.
pub const CEILINGS_MAX: usize = 256;

/// Most read zones of a home: the catalog contains them.
pub const READ_ZONES_MAX: usize = 16;

/// The bits of a log index below the range of a home. Homes that follow each other in a slot begin that far apart.
pub(crate) const HOME_INDEX_BITS: u32 = 30;

/// The number of those ranges. All of them fill half of the indexes between two recoveries.
pub(crate) const HOME_INDEX_RANGES: u64 = 512;

/// The longest time by which the index of a home may be older than the cut of a backup, in milliseconds.
pub const CUT_HOME_AGE_MAX_MS: u64 = 10_000;
