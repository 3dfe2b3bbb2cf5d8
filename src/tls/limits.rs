//! Limits of the package `tls`.

use std::time::Duration;

/// Longest file with certificates or a key, in bytes: room for hundreds of certificates.
pub const TLS_FILE_BYTES_MAX: u64 = 1024 * 1024;

/// How often a node reads its certificates and its key again.
pub const TLS_FILES_CHECK: Duration = Duration::from_secs(2);

/// Longest name of a user, in characters: a certificate has no room for more.
pub const USER_NAME_MAX: usize = 64;

/// How long the certificate of an authority is valid.
pub const AUTHORITY_VALID: Duration = Duration::from_secs(3_650 * 24 * 60 * 60);

/// How long certificates are valid before they are made: the clocks of other machines may be behind.
pub const CERTIFICATE_VALID_BEFORE: Duration = Duration::from_secs(60 * 60);

/// Time before the end of a node's certificate from which on the node warns.
pub const CERTIFICATE_WARN_BEFORE: Duration = Duration::from_secs(14 * 24 * 60 * 60);

/// How often the node warns of a certificate that ends soon.
pub const CERTIFICATE_WARN_EVERY: Duration = Duration::from_secs(24 * 60 * 60);

/// Longest time for which a wait for the end of a certificate does not read the wall clock.
pub const CERTIFICATE_END_CHECK: Duration = Duration::from_secs(1);

/// How long a certificate that a node issues to itself is valid. The node renews it after half of that time.
pub const ISSUED_VALID: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// How long such a certificate is valid before it is issued: the clock of the node may be ahead. The sum of both is
/// below the 398 days that every browser accepts.
pub const ISSUED_VALID_BEFORE: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// Most host names in such a certificate. With names of the greatest length, it still fits into a TLS handshake.
pub const ISSUED_HOSTS_MAX: usize = 200;
