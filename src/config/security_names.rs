//! The settings whose absence leaves a node less protected, and the environment variables that may be meant as one.
//!
//! Why it exists: an unknown flag or key is an error, but the environment has the variables of other programs and of
//! the command line too. So only those that resemble such a setting are refused.

use strsim::damerau_levenshtein;

use super::{SETTINGS, variable};

/// The settings that must not be empty or misspelt.
pub(super) const SECURITY_SETTINGS: [&str; 12] = [
    "admin-token-file",
    "admin-token-sha256",
    "cluster-secret-file",
    "peer-proof",
    "tls-cert",
    "tls-key",
    "tls-ca",
    "tls",
    "etcd-client-cert-auth",
    "etcd-trusted-ca",
    "audit-log",
    "audit-data",
];

/// Words for protection that users know from other servers, each with our setting.
const SYNONYMS: [(&str, &str); 7] = [
    ("ADMIN", "admin-token-file"),
    ("AUTH", "admin-token-file"),
    ("HTTPS", "tls"),
    ("SECURE", "tls"),
    ("SSL", "tls"),
    ("TLS", "tls"),
    ("TSL", "tls"),
];

/// Kubernetes and Docker set variables with these words for each service, such as `TETRARCH_ADMIN_PORT`.
const SERVICE_WORDS: [&str; 2] = ["PORT", "SERVICE"];

/// Beginnings of settings that scripts rather use as the name of a cluster or a server.
const GENERAL_NAMES: [&str; 3] = ["CLUSTER", "ETCD", "PEER"];

/// Returns the security setting that a variable may be meant as; `None` for the variable of a setting.
pub(super) fn resembled_setting(name: &str) -> Option<&'static str> {
    if SETTINGS.iter().any(|setting| variable(setting) == name) {
        return None;
    }
    let name = name.to_uppercase().replace('-', "_");
    if name.split('_').any(|word| SERVICE_WORDS.contains(&word)) {
        return None;
    }
    let distance = |setting: &&str| damerau_levenshtein(&name, &variable(setting));
    let nearest = SECURITY_SETTINGS.into_iter().min_by_key(distance)?;
    // One slip in a short name, and two in a longer one.
    if distance(&nearest) <= (nearest.len() / 4).clamp(1, 2) {
        return Some(nearest);
    }
    let words = name.strip_prefix("TETRARCH_").filter(|words| !GENERAL_NAMES.contains(words))?;
    let has_other_ending = |setting: &&str| {
        let known = variable(setting);
        known.starts_with(&format!("{name}_")) || name.starts_with(&format!("{known}_"))
    };
    let synonym =
        SYNONYMS.iter().find(|(synonym, _)| words.split('_').any(|word| word == *synonym));
    SECURITY_SETTINGS.into_iter().find(has_other_ending).or(synonym.map(|(_, setting)| *setting))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_that_resemble_a_security_setting_are_found() {
        for (name, setting) in [
            ("TETRARCH_ADMIN_TOKEN", "admin-token-file"),
            ("TETRARCH_ADMIN_TOKENFILE", "admin-token-file"),
            ("TETRARCH_ADMIN_PASSWORD", "admin-token-file"),
            ("TETRACH_ADMIN_TOKEN_FILE", "admin-token-file"),
            ("tetrarch_admin_token_file", "admin-token-file"),
            ("TETRARCH_CLUSTER_SECRET", "cluster-secret-file"),
            ("TETRARCH_TLS_CERT_FILE", "tls-cert"),
            ("TETRARCH_TLS_CRT", "tls-cert"),
            ("TETRARCH_TLS_ENABLED", "tls"),
            ("TETRARCH_SSL_CERTIFICATE", "tls"),
            ("TETRARCH_REQUIRE_AUTH", "admin-token-file"),
            ("TETRARCH_ETCD_TRUSTED_CA_FILE", "etcd-trusted-ca"),
            ("TETRARCH_AUDIT_LOGS", "audit-log"),
        ] {
            assert_eq!(resembled_setting(name), Some(setting), "{name}");
        }
    }

    #[test]
    fn settings_and_variables_of_others_are_left_alone() {
        let others = [
            "PATH",
            "SSL_CERT_FILE",
            "TETRARCH",
            "TETRARCH_CONFIG",
            "TETRARCH_NS",
            "TETRARCH_TOKEN",
            "TETRARCH_TOKEN_FILE",
            "TETRARCH_SECRET_FILE",
            "TETRARCH_CA_FILE",
            "TETRARCH_CERT_FILE",
            "TETRARCH_KEY_FILE",
            "TETRARCH_ETCD",
            "TETRARCH_ADMIN_PORT_7101_TCP",
            "TETRARCH_TLS_SERVICE_HOST",
        ];
        let settings = SETTINGS.iter().map(|setting| variable(setting));
        for name in settings.chain(others.map(str::to_owned)) {
            assert_eq!(resembled_setting(&name), None, "{name}");
        }
    }
}
