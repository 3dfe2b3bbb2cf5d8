//! The check of the settings for TLS, the cluster secret, the admin token and the audit log.
//!
//! Without `tls-cert`, the cluster secret gives the node TLS if `tls` is set, or if the node listens beyond loopback
//! without `insecure`. It then also gives the admin token, unless `insecure` or another admin token is set.

use std::path::Path;

use super::SettingsResolver;
use super::exposure::exposed_listener;
use crate::parsers::Requirement;
use crate::security_names::{SECURITY_SETTINGS, resembled_setting};
use crate::settings::Values;
use crate::{
    AuditSettings, Certificates, IssuerSettings, SecretSettings, SecuritySettings, SettingError,
    TlsSettings, variable,
};
use tetrarch_recovery::{DirectoryOwner, Origin, Protection, last_protection};
use tetrarch_tls::NodeFiles;
use tetrarch_tls::limits::ISSUED_VALID;

/// The name of the secret that `create-secret` puts into the data directory.
pub(super) const SECRET_FILE: &str = "cluster.secret";

impl SettingsResolver {
    pub(super) fn security(&mut self, values: &Values, data_dir: &Path) -> SecuritySettings {
        self.refuse_empty_and_misspelt();
        if values.admin_token_sha256.is_some() && values.admin_token_file.is_some() {
            let remedy = "remove one of the two settings";
            self.problem("admin-token-sha256", "admin-token-file is given too", remedy);
        }
        let is_exposed = exposed_listener(values).is_some();
        let wants_tls = (is_exposed && !values.insecure) || self.is_given("tls");
        let secret = self.secret(values, data_dir, wants_tls);
        let certificates = self.certificates(values, secret.as_ref().filter(|_| wants_tls));
        let has_admin_token =
            values.admin_token_file.is_some() || values.admin_token_sha256.is_some();
        let is_issued = matches!(certificates, Some(Certificates::Issued(_)));
        let accepts_plain = values.tls == Some(Requirement::Optional);
        SecuritySettings {
            tls: certificates.map(|certificates| TlsSettings { certificates, accepts_plain }),
            secret,
            is_exposed,
            derives_admin_token: is_issued && !values.insecure && !has_admin_token,
            admin_token_file: values.admin_token_file.clone(),
            admin_token_hash: values.admin_token_sha256,
            has_open_metrics: values.open_metrics,
            host_names: values.host_names.clone().unwrap_or_default(),
            cors_origins: values.cors_origins.clone().unwrap_or_default(),
            audit: self.audit(values),
        }
    }

    /// Reports each setting that was meant to protect the node, and would have no effect.
    fn refuse_empty_and_misspelt(&mut self) {
        for raw in self.empty.clone() {
            let is_absent = !self.given.contains_key(&raw.setting);
            let is_reported = self.problems.iter().any(|known| known.setting == raw.setting);
            let (problem, remedy) = match resembled_setting(&raw.setting) {
                Some(meant) => (
                    "there is no such setting",
                    format!("write {}, or remove the variable", variable(meant)),
                ),
                None if is_absent && SECURITY_SETTINGS.contains(&raw.setting.as_str()) => (
                    "it is empty, and would protect nothing",
                    "give it a value, or leave it out".to_owned(),
                ),
                None => continue,
            };
            if !is_reported {
                self.problems.push(SettingError {
                    setting: raw.setting,
                    value: None,
                    source: raw.source,
                    problem: problem.to_owned(),
                    remedy,
                });
            }
        }
    }

    fn secret(
        &mut self,
        values: &Values,
        data_dir: &Path,
        wants_tls: bool,
    ) -> Option<SecretSettings> {
        let accepts_unproven = values.peer_proof == Some(Requirement::Optional);
        if let Some(file) = values.cluster_secret_file.clone() {
            return Some(SecretSettings { file, is_new: false, accepts_unproven });
        }
        let names_other_nodes = values.founders.is_some() || values.join.is_some();
        if values.create_secret && wants_tls && values.tls_cert.is_none() && !names_other_nodes {
            let file = data_dir.join(SECRET_FILE);
            let owner = DirectoryOwner::read(data_dir).ok().flatten();
            let is_member = owner.is_some_and(|owner| owner.origin == Some(Origin::WithOthers));
            let had_tls = matches!(last_protection(data_dir), Ok(Some(Protection::Tls)));
            // A new secret would lock out the other nodes, or the clients of the earlier certificate.
            if file.exists() || !(is_member || had_tls) {
                return Some(SecretSettings { is_new: !file.exists(), file, accepts_unproven });
            }
        }
        if self.is_given("peer-proof") {
            let remedy = "give --cluster-secret-file FILE too, or remove the setting";
            self.problem("peer-proof", "this node has no secret to prove", remedy);
        }
        None
    }

    fn audit(&mut self, values: &Values) -> Option<AuditSettings> {
        if values.audit_data && values.audit_log.is_none() {
            self.problem("audit-data", "there is no audit log", "give --audit-log FILE too");
        }
        Some(AuditSettings { file: values.audit_log.clone()?, includes_data: values.audit_data })
    }

    /// Returns the source of the certificates: the files of the settings, or else this secret.
    fn certificates(
        &mut self,
        values: &Values,
        secret: Option<&SecretSettings>,
    ) -> Option<Certificates> {
        let names_own_files = self.is_given("tls-cert") || self.is_given("tls-key");
        if let Some(secret) = secret.filter(|_| !names_own_files) {
            return Some(Certificates::Issued(IssuerSettings {
                secret_file: secret.file.clone(),
                further_ca: values.tls_ca.clone(),
                lifetime: ISSUED_VALID,
            }));
        }
        if !names_own_files && !self.is_given("tls-ca") {
            if self.is_given("tls") {
                let remedy =
                    "give --cluster-secret-file FILE too, or --tls-cert, --tls-key and --tls-ca";
                self.problem("tls", "this node has no certificate", remedy);
            }
            return None;
        }
        for name in ["tls-cert", "tls-key", "tls-ca"] {
            if !self.is_given(name) {
                let remedy = "give --tls-cert, --tls-key and --tls-ca together; `tetrarch cert` makes \
                              the files";
                self.problem(name, "it is required for TLS", remedy);
            }
        }
        Some(Certificates::Files(NodeFiles {
            certificate: values.tls_cert.clone()?,
            key: values.tls_key.clone()?,
            authority: values.tls_ca.clone()?,
        }))
    }
}
