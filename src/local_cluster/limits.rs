//! Limits of local clusters.

use std::time::Duration;

/// How long `dev` waits for its children to become ready, in seconds.
pub const DEV_READY_SECONDS: u64 = 120;

/// How long `dev` retries a request to its new cluster. Many nodes on a busy machine are slow at first, and a failure
/// stops them all.
pub const DEV_REQUEST_WITHIN: Duration = Duration::from_secs(60);

/// How long `dev` waits for a child to stop before it kills the child, in seconds.
pub const DEV_STOP_SECONDS: u64 = 20;

/// How long the certificates of local nodes are valid.
pub const LOCAL_CERTIFICATE_VALID: Duration = Duration::from_secs(730 * 24 * 60 * 60);

/// The time before the end of a certificate from which on a start of the cluster renews it.
pub const LOCAL_CERTIFICATE_RENEW_BEFORE: Duration = Duration::from_secs(90 * 24 * 60 * 60);

/// The maximum number of regions of a local cluster.
pub const LOCAL_REGIONS_MAX: usize = 5;

/// The longest round trip between its regions. With more, the default timeouts of the nodes are too short.
pub const LOCAL_RTT_MAX: Duration = Duration::from_millis(500);
