//! Tests of the protection that a node must have, and of what the cluster secret gives it.

use super::*;

type Pairs = &'static [(&'static str, &'static str)];

const EXPOSED: Pairs = &[("listen", "0.0.0.0:7102")];
const EXPOSED_ETCD: Pairs = &[("etcd-listen", "etcd=10.0.0.2:2379")];
const FILES: Pairs = &[("tls-cert", "c"), ("tls-key", "k"), ("tls-ca", "a")];
const TOKEN: Pairs = &[("admin-token-file", "t")];
const SECRET: Pairs = &[("cluster-secret-file", "s")];
const INSECURE: Pairs = &[("insecure", "true")];
const OPTIONAL: Pairs = &[("tls", "optional")];
const REQUIRED: Pairs = &[("tls", "required")];

fn security(parts: &[Pairs]) -> Result<SecuritySettings, String> {
    with(&parts.concat()).map(|config| config.security).map_err(|error| error.to_string())
}

#[test]
fn listener_beyond_loopback_needs_tls_and_tokens() {
    for listener in [EXPOSED, EXPOSED_ETCD, &[("listen", "[::]:7102")]] {
        for (parts, problem) in [
            (vec![], "without TLS and tokens"),
            (vec![TOKEN], "without TLS and tokens"),
            (vec![FILES], "TLS alone"),
            (vec![FILES, SECRET], "TLS alone"),
            (vec![FILES, TOKEN, OPTIONAL], "while TLS is optional"),
            (vec![SECRET, OPTIONAL], "while TLS is optional"),
            (vec![&[("create-secret", "true")]], "without TLS and tokens"),
        ] {
            let given = [&[listener], parts.as_slice()].concat();
            let error = security(&given).unwrap_err();
            assert!(error.contains(problem) && error.contains("\n    --insecure"), "{error}");
            assert!(security(&[given.as_slice(), &[INSECURE]].concat()).unwrap().is_exposed);
        }
        for parts in [[FILES, TOKEN], [SECRET, &[]]] {
            let found = security(&[listener, parts[0], parts[1]]).unwrap();
            assert!(found.requires_tls() && found.requires_tokens());
        }
    }
}

#[test]
fn loopback_and_client_certificates_need_nothing_more() {
    for address in ["127.0.0.2:7102", "[::1]:7102", "[::ffff:127.0.0.1]:7102"] {
        assert!(!with(&[("listen", address)]).unwrap().security.is_exposed);
    }
    security(&[EXPOSED_ETCD, FILES, &[("etcd-client-cert-auth", "true")]]).unwrap();
}

#[test]
fn secret_gives_tls_and_tokens_where_they_are_wanted() {
    for (parts, has_tls, derives_token) in [
        (vec![], false, false),
        (vec![REQUIRED], true, true),
        (vec![EXPOSED], true, true),
        (vec![EXPOSED, TOKEN], true, false),
        (vec![EXPOSED, &[("tls-ca", "a")]], true, true),
        (vec![EXPOSED, INSECURE], false, false),
        (vec![EXPOSED, INSECURE, OPTIONAL], true, false),
    ] {
        let found = security(&[&[SECRET], parts.as_slice()].concat()).unwrap();
        assert_eq!((found.tls.is_some(), found.derives_admin_token), (has_tls, derives_token));
    }
}

#[test]
fn empty_security_setting_is_refused() {
    for setting in security_names::SECURITY_SETTINGS {
        let error = with(&[(setting, " ")]).unwrap_err().to_string();
        assert!(error.contains(setting) && error.contains("it is empty"), "{error}");
        let file = SettingsFile { path: "t.toml".into(), text: format!("{setting} = ''") };
        let error = resolved(&flags(&founders()), Some(&file)).unwrap_err().to_string();
        assert!(error.contains("it is empty"), "{error}");
    }
}

#[test]
fn host_names_are_checked_where_the_node_knows_them_all() {
    const NAMES: Pairs = &[("host-names", "kv.example")];
    for (parts, is_checked) in [
        (vec![], true),
        (vec![FILES], false),
        (vec![EXPOSED, INSECURE], false),
        (vec![EXPOSED, INSECURE, NAMES], true),
        (vec![EXPOSED, INSECURE, NAMES, SECRET, OPTIONAL], false),
    ] {
        assert_eq!(security(&parts).unwrap().checks_host_names(), is_checked, "{parts:?}");
    }
}
