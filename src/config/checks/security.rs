//! The check of the settings for TLS, the cluster secret, the admin token and the audit log.

use super::SettingsResolver;
use crate::parsers::Requirement;
use crate::settings::Values;
use crate::{AuditSettings, SecretSettings, SecuritySettings, TlsSettings};
use tetrarch_placement::TokenHash;
use tetrarch_tls::NodeFiles;

impl SettingsResolver {
    pub(super) fn security(&mut self, values: &Values) -> SecuritySettings {
        SecuritySettings {
            tls: self.tls(values),
            secret: self.secret(values),
            is_insecure: values.insecure,
            admin_token_file: values.admin_token_file.clone(),
            admin_token_hash: self.admin_token_hash(values),
            has_open_metrics: values.open_metrics,
            host_names: values.host_names.clone().unwrap_or_default(),
            cors_origins: values.cors_origins.clone().unwrap_or_default(),
            audit: self.audit(values),
        }
    }

    fn admin_token_hash(&mut self, values: &Values) -> Option<TokenHash> {
        let hash = values.admin_token_sha256?;
        if values.admin_token_file.is_some() {
            let remedy = "remove one of the two settings";
            self.problem("admin-token-sha256", "admin-token-file is given too", remedy);
        } else if values.backup_to.is_some() && values.backup_token_file.is_none() {
            let remedy =
                "give --backup-token-file FILE, with the token of a user with the role backup";
            self.problem("backup-to", "scheduled backups have no token", remedy);
        }
        Some(hash)
    }

    fn secret(&mut self, values: &Values) -> Option<SecretSettings> {
        if self.is_given("peer-proof") && values.cluster_secret_file.is_none() {
            let remedy = "give --cluster-secret-file FILE too, or remove the setting";
            self.problem("peer-proof", "this node has no secret to prove", remedy);
        }
        Some(SecretSettings {
            file: values.cluster_secret_file.clone()?,
            accepts_unproven: values.peer_proof == Some(Requirement::Optional),
        })
    }

    fn audit(&mut self, values: &Values) -> Option<AuditSettings> {
        if values.audit_data && values.audit_log.is_none() {
            self.problem("audit-data", "there is no audit log", "give --audit-log FILE too");
        }
        Some(AuditSettings { file: values.audit_log.clone()?, includes_data: values.audit_data })
    }

    fn tls(&mut self, values: &Values) -> Option<TlsSettings> {
        let names = ["tls-cert", "tls-key", "tls-ca"];
        if !names.iter().any(|name| self.is_given(name)) {
            if self.is_given("tls") {
                let remedy = "give --tls-cert, --tls-key and --tls-ca too, or remove the setting";
                self.problem("tls", "this node has no certificate", remedy);
            }
            return None;
        }
        for name in names {
            if !self.is_given(name) {
                let remedy = "give --tls-cert, --tls-key and --tls-ca together; `tetrarch cert` makes \
                              the files";
                self.problem(name, "it is required for TLS", remedy);
            }
        }
        let files = NodeFiles {
            certificate: values.tls_cert.clone()?,
            key: values.tls_key.clone()?,
            authority: values.tls_ca.clone()?,
        };
        Some(TlsSettings { files, accepts_plain: values.tls == Some(Requirement::Optional) })
    }
}
