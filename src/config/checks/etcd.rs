//! The check of the settings of etcd's API.

use super::{SettingsResolver, check_host_port};
use crate::EtcdSettings;
use crate::settings::Values;
use tetrarch_placement::EtcdUrls;
use tetrarch_placement::limits::{ADDRESS_BYTES_MAX, ETCD_LISTENERS_MAX};

impl SettingsResolver {
    pub(super) fn etcd(&mut self, values: &Values, has_tls: bool) -> EtcdSettings {
        for (setting, is_set) in [
            ("etcd-client-cert-auth", values.etcd_client_cert_auth),
            ("etcd-trusted-ca", values.etcd_trusted_ca.is_some()),
        ] {
            if is_set && !has_tls && !self.is_given("tls-cert") {
                let remedy = "give --tls-cert, --tls-key and --tls-ca too, or remove the setting";
                self.problem(setting, "client certificates need TLS", remedy);
            }
        }
        EtcdSettings {
            listeners: values.etcd_listen.clone().unwrap_or_default(),
            advertised_urls: self.advertised_urls(values),
            compact_after: values.etcd_compact_after,
            progress_every: values.etcd_progress_every,
            request_bytes_max: values.etcd_max_request_bytes,
            txn_ops_max: values.etcd_max_txn_ops,
            requires_client_cert: requires_client_cert(values),
            trusted_ca: values.etcd_trusted_ca.clone(),
        }
    }

    fn advertised_urls(&mut self, values: &Values) -> EtcdUrls {
        let setting = "etcd-advertise-url";
        let Some(urls) = values.etcd_advertise_url.clone() else { return Vec::new() };
        let served = || values.etcd_listen.iter().flatten().map(|(name, _)| name);
        for (name, url) in &urls {
            if !served().any(|served| served == name) {
                let remedy = format!("give --etcd-listen {name}=IP:PORT too, or correct the name");
                self.problem(setting, format!("namespace {name:?} has no listener"), remedy);
            }
            if let Err(problem) = check_url(url) {
                let remedy = "give a URL without a path, as https://kv.example:2379";
                self.problem(setting, format!("{url:?} {problem}"), remedy);
            }
        }
        let derived = served().filter(|served| urls.iter().all(|(name, _)| name != *served));
        if urls.len() + derived.count() > ETCD_LISTENERS_MAX {
            let problem = format!("the node would have more than {ETCD_LISTENERS_MAX} URLs");
            self.problem(setting, problem, "give fewer");
        }
        urls
    }
}

/// Returns whether etcd's listeners require client certificates. As in etcd, a trusted CA alone makes them mandatory.
pub(super) fn requires_client_cert(values: &Values) -> bool {
    values.etcd_client_cert_auth || values.etcd_trusted_ca.is_some()
}

/// Checks a URL for clients. The error is a predicate, for a sentence about the URL.
fn check_url(url: &str) -> Result<(), &'static str> {
    match url.split_once("://") {
        Some((_, address)) if address.len() > ADDRESS_BYTES_MAX => Err("is too long"),
        Some(("http" | "https", address)) => check_host_port(address),
        _ => Err("has no http:// or https://"),
    }
}
