//! Tests of the accepted settings, the refused settings, and the error messages.

mod exposure;

use super::*;

fn flags(pairs: &[(&str, &str)]) -> Vec<RawSetting> {
    pairs
        .iter()
        .map(|(setting, text)| RawSetting {
            setting: (*setting).to_owned(),
            text: (*text).to_owned(),
            source: Source::Flag,
        })
        .collect()
}

fn machine() -> Machine {
    Machine { data_home: Ok("no-such-directory".into()), host_name: Some("tetrarch-1".into()) }
}

pub(super) fn resolved(
    given: &[RawSetting],
    file: Option<&SettingsFile>,
) -> Result<Config, ConfigError> {
    resolve(given, file, machine())
}

fn founders() -> Vec<(&'static str, &'static str)> {
    vec![
        ("data-dir", "no-such-directory"),
        ("node", "2"),
        ("listen", "127.0.0.1:7102"),
        ("founders", "1=127.0.0.1:7101,2=127.0.0.1:7102,3=127.0.0.1:7103"),
    ]
}

fn with(more: &[(&'static str, &'static str)]) -> Result<Config, ConfigError> {
    let mut pairs = founders();
    pairs.extend_from_slice(more);
    resolved(&flags(&pairs), None)
}

#[test]
fn a_founding_node_needs_only_four_settings() {
    let config = with(&[]).unwrap();
    let ClusterEntry::Found(founding) = &config.entry else { panic!("{config:?}") };
    assert_eq!((founding.groups, founding.replicas), (3, 3));
    assert_eq!(config.advertise.as_deref(), Some("127.0.0.1:7102"));
    assert_eq!(config.heartbeat(300), Duration::from_millis(300));
    assert_eq!(config.heartbeat(301), Duration::from_secs(1));
    assert_eq!(config.log.keep_entries, 4096);
    assert_eq!(config.log.checkpoint_after_bytes, 64 << 20);
}

#[test]
fn a_cluster_of_one_founding_node_can_grow() {
    let config = with(&[("founders", "2=127.0.0.1:7102")]).unwrap();
    let ClusterEntry::Found(founding) = &config.entry else { panic!("{config:?}") };
    assert_eq!((founding.groups, founding.replicas), (1, 3));
}

#[test]
fn worker_threads_are_optional_and_bounded() {
    assert_eq!(with(&[]).unwrap().worker_threads, None);
    assert_eq!(with(&[("worker-threads", "3")]).unwrap().worker_threads, Some(3));
    let error = with(&[("worker-threads", "0")]).unwrap_err().to_string();
    assert!(error.contains("give a number from 1 to 1024"), "{error}");
}

#[test]
fn durations_and_sizes_may_have_units() {
    let plain = with(&[
        ("heartbeat-ms", "1500"),
        ("quiesce", "90000"),
        ("finalize-after", "2592000s"),
        ("segment-mib", "96"),
        ("checkpoint-after-mib", "1024"),
        ("eventual-log-kib", "2048"),
        ("backup-to", "/b"),
        ("backup-every", "90m"),
    ]);
    let text = r#"
        heartbeat_ms = "1.5s"
        quiesce = "1m30s"
        finalize_after = "30d"
        segment_mib = "100MB"
        checkpoint_after_mib = "1GiB"
        eventual_log_kib = "2MiB"
        backup_to = "/b"
        backup_every = "1h30m"
    "#;
    let file = SettingsFile { path: "t.toml".into(), text: text.to_owned() };
    assert_eq!(resolved(&flags(&founders()), Some(&file)).unwrap(), plain.unwrap());
    for (setting, text, problem) in [
        ("heartbeat-ms", "2m", "out of bounds; give 50ms to 60000ms"),
        ("heartbeat-ms", "1.5", "not a whole number"),
        ("quiesce", "1us", "out of bounds"),
        ("quiesce", "soon", "not on, off or a number"),
        ("segment-mib", "16KiB", "out of bounds"),
        ("checkpoint-after-mib", "18446744073709551615", "out of bounds"),
        ("finalize-after", "0d", "not a time"),
    ] {
        let error = with(&[(setting, text)]).unwrap_err().to_string();
        assert!(error.contains(problem), "{error}");
    }
}

#[test]
fn absent_settings_have_their_defaults() {
    let config = with(&[]).unwrap();
    assert_eq!((config.log.segment_bytes, config.log.eventual_bytes), (16 << 20, 64 << 20));
    assert_eq!(config.finalize_after, Some(Duration::from_secs(24 * 3_600)));
    assert_eq!(config.quiesce, Some(Duration::from_secs(2)));
    assert_eq!((config.log_format, &*config.log_level), (LogFormat::Text, "info,openraft=error"));
    assert_eq!((config.security, config.is_reader), (SecuritySettings::default(), false));
}

#[test]
fn the_manual_names_every_setting() {
    let manual = include_str!("../../docs/reference/settings.md");
    for setting in SETTINGS.iter() {
        assert!(
            manual.contains(&format!("`{setting}`")),
            "docs/reference/settings.md lacks {setting}"
        );
    }
}

#[test]
fn flags_take_precedence_over_the_file() {
    let text = "node = 9\nheartbeat_ms = 500\nfounders = [\"1=a:1\", \"2=127.0.0.1:7102\"]\n";
    let file = SettingsFile { path: "t.toml".into(), text: text.to_owned() };
    let given = flags(&[("data-dir", "nowhere"), ("node", "2")]);
    let config = resolved(&given, Some(&file)).unwrap();
    assert_eq!(config.node, NodeId(2));
    assert_eq!(config.heartbeat(1000), Duration::from_millis(500));
}

#[test]
fn problems_are_reported_at_once_with_their_source() {
    let text = "data_dirr = \"x\"\ngroups = 0\nlisten = true\n";
    let file = SettingsFile { path: "t.toml".into(), text: text.to_owned() };
    let mut given = flags(&[("founders", "1=a:1,1=a:1,zwei=b:2,3"), ("log-level", "loud")]);
    given.push(RawSetting {
        setting: "node".to_owned(),
        text: "minus".to_owned(),
        source: Source::Environment,
    });
    let error = resolved(&given, Some(&file)).unwrap_err().to_string();
    for expected in [
        "data-dir: it is required",
        "listen (file t.toml): it has the wrong type",
        "node = \"minus\" (environment TETRARCH_NODE): it is not a whole number",
        "node 1 is there twice",
        "a:1 is there twice",
        "\"zwei\" is not an id",
        "\"3\" is not ID=HOST:PORT",
        "groups = \"0\" (file t.toml): it is out of bounds; give a number from 1 to 16384",
        "(flag --log-level)",
        "data_dirr (file t.toml): there is no such setting",
    ] {
        assert!(error.contains(expected), "{expected:?} is missing in:\n{error}");
    }
}

#[test]
fn founding_and_joining_exclude_each_other() {
    let error = with(&[("join", "http://a:1")]).unwrap_err();
    assert_eq!(error.problems.len(), 1);
    assert!(error.to_string().contains("either founds or joins"));
}

#[test]
fn joining_node_cannot_set_groups() {
    let base = [("data-dir", "no-such-directory"), ("node", "4"), ("listen", "127.0.0.1:0")];
    let mut pairs = base.to_vec();
    pairs.push(("join", "http://a:1/, http://[::1]:2"));
    let config = resolved(&flags(&pairs), None).unwrap();
    assert_eq!(
        config.entry,
        ClusterEntry::Join(vec!["http://a:1".into(), "http://[::1]:2".into()])
    );
    assert_eq!(config.advertise, None);
    assert_eq!(config.advertised("127.0.0.1:9".parse().unwrap()), "127.0.0.1:9");
    pairs.push(("groups", "5"));
    pairs.push(("join", "a:1"));
    let error = resolved(&flags(&pairs), None).unwrap_err().to_string();
    assert!(error.contains("fixed when the cluster is founded"), "{error}");
    assert!(error.contains("has no http://"), "{error}");
}

#[test]
fn an_empty_directory_cannot_be_recovered() {
    let pairs = [("data-dir", "no-such-directory"), ("node", "1")];
    let error = resolved(&flags(&pairs), None).unwrap_err().to_string();
    assert!(error.contains("holds no cluster yet"), "{error}");
}

#[test]
fn unspecified_advertise_address_is_refused() {
    let pairs = [("data-dir", "d"), ("node", "4"), ("listen", "0.0.0.0:1"), ("join", "http://a:1")];
    let error = resolved(&flags(&pairs), None).unwrap_err().to_string();
    assert!(error.contains("advertise: it is required"), "{error}");
    let error = with(&[("advertise", "[::]:7102")]).unwrap_err().to_string();
    assert!(error.contains("nobody can dial") && error.contains("founders says"), "{error}");
}

#[test]
fn peer_source_must_be_a_unicast_address() {
    assert_eq!(with(&[]).unwrap().peer_source, None);
    let source = with(&[("peer-source", " 127.0.1.2 ")]).unwrap().peer_source;
    assert_eq!(source, Some("127.0.1.2".parse().unwrap()));
    for wrong in ["127.0.1.2:80", "a.example", "0.0.0.0", "::", "224.0.0.1"] {
        let error = with(&[("peer-source", wrong)]).unwrap_err();
        assert_eq!(error.problems.len(), 1, "{error}");
        assert!(error.to_string().contains("peer-source"), "{error}");
    }
}

#[test]
fn a_segment_must_hold_the_longest_value() {
    let error = with(&[("segment-mib", "8")]).unwrap_err();
    assert!(error.to_string().contains("segment-mib"), "{error}");
}

#[test]
fn security_and_backup_settings_are_checked() {
    let files = [("tls-cert", "c"), ("tls-key", "k"), ("tls-ca", "a")];
    let tls = with(&files).unwrap().security.tls.unwrap();
    let Certificates::Files(given) = tls.certificates else { panic!("{tls:?}") };
    assert_eq!((given.authority, tls.accepts_plain), ("a".into(), false));
    let optional = with(&[files.as_slice(), &[("tls", "optional")]].concat()).unwrap();
    assert!(optional.security.tls.unwrap().accepts_plain);
    let error = with(&[("tls-cert", "c")]).unwrap_err().to_string();
    assert!(error.contains("tls-key: it is required") && error.contains("tls-ca: "), "{error}");
    for (setting, text, problem) in [
        ("tls", "optional", "no certificate"),
        ("tls", "on", "neither required nor optional"),
        ("peer-proof", "optional", "no secret"),
        ("insecure", "yes", "neither true nor false"),
        ("host-names", "http://a", "not a host name"),
        ("cors-origins", "*", "not the origin"),
        ("cors-origins", "https://a/b", "not the origin"),
        ("cors-origins", "a.example", "not the origin"),
        ("audit-data", "true", "no audit log"),
        ("backup-to", "ftp://a/b", "not a backup location"),
        ("backup-every", "1h", "no scheduled backups"),
        ("backup-every", "100ms", "too short"),
        ("backup-every", "daily", "not a duration"),
        ("backup-every", "1", "it has no unit"),
        ("etcd-compact-after", "1", "it has no unit"),
        ("finalize-after", "1", "it has no unit"),
        ("backup-keep", "0", "out of bounds"),
        ("backup-token-file", "t", "no scheduled backups"),
    ] {
        let error = with(&[(setting, text)]).unwrap_err().to_string();
        assert!(error.contains(problem), "{error}");
    }
    assert_eq!(with(&[]).unwrap().backup, None);
    let every = Duration::from_secs(24 * 3_600);
    let backup = with(&[("backup-to", "s3://b/p")]).unwrap().backup.unwrap();
    assert_eq!((backup.schedule.every, backup.schedule.keep), (every, None));
    let pairs = [("backup-to", "/b"), ("backup-every", "30m"), ("backup-keep", "7")];
    let backup = with(&pairs).unwrap().backup.unwrap();
    assert_eq!((backup.schedule.every, backup.schedule.keep), (every / 48, Some(7)));
    let pairs = [("cluster-secret-file", "s"), ("peer-proof", "optional")];
    assert!(with(&pairs).unwrap().security.secret.unwrap().accepts_unproven);
    let origins = [("cors-origins", "HTTPS://App.example:443, http://[::1]:8080")];
    let origins = with(&origins).unwrap().security.cors_origins;
    assert_eq!(origins, ["https://app.example", "http://[::1]:8080"]);
}

#[test]
fn admin_token_hash_is_checked() {
    const OF_ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    const OF_NOTHING: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
    const WITH_SIGN: &str = "+a7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    let hash = ("admin-token-sha256", OF_ABC);
    let security = with(&[hash]).unwrap().security;
    assert_eq!(security.admin_token_hash, Some(tetrarch_placement::token_hash(b"abc")));
    assert!(security.requires_tokens());
    with(&[hash, ("backup-to", "/b"), ("backup-token-file", "t")]).unwrap();
    for (pairs, problem) in [
        (vec![("admin-token-sha256", "ba78")], "not a SHA-256"),
        (vec![("admin-token-sha256", WITH_SIGN)], "not a SHA-256"),
        (vec![("admin-token-sha256", OF_NOTHING)], "empty token"),
        (vec![hash, ("admin-token-file", "t")], "admin-token-file is given too"),
        (vec![hash, ("backup-to", "/b")], "scheduled backups have no token"),
    ] {
        let error = with(&pairs).unwrap_err().to_string();
        assert!(error.contains(problem), "{error}");
    }
}

fn started(pairs: &[(&str, &str)]) -> (NodeId, ClusterEntry) {
    let config = resolved(&flags(&[pairs, &[("insecure", "true")]].concat()), None).unwrap();
    (config.node, config.entry)
}

fn members(entry: &ClusterEntry) -> Vec<(u64, &str)> {
    let ClusterEntry::Found(settings) = entry else { panic!("{entry:?}") };
    settings.members.iter().map(|(id, address)| (id.0, address.as_str())).collect()
}

#[test]
fn node_without_settings_founds_its_own_cluster() {
    let config = resolved(&[], None).unwrap();
    assert_eq!(config.data_dir, PathBuf::from("no-such-directory/tetrarch"));
    assert_eq!((config.node, members(&config.entry)), (NodeId(1), vec![(1, "127.0.0.1:7101")]));
    let (_, entry) = started(&[("listen", "0.0.0.0:7"), ("data-dir", "x"), ("groups", "24")]);
    assert_eq!(members(&entry), [(1, "tetrarch-1:7")], "other machines reach it by its name");
    let (_, entry) = started(&[("listen", "0.0.0.0:7"), ("advertise", "a:8")]);
    assert_eq!(members(&entry), [(1, "a:8")]);
    let config = resolved(&flags(&[("listen", "127.0.0.1:0")]), None).unwrap();
    assert_eq!(config.advertised("127.0.0.1:9".parse().unwrap()), "127.0.0.1:9");
    let homeless = Machine { data_home: Err("HOME is not set".into()), host_name: None };
    let error = resolve(&[], None, homeless).unwrap_err().to_string();
    assert!(error.contains("data-dir: it is required, since HOME is not set"), "{error}");
}

#[test]
fn settings_without_a_value_create_no_cluster() {
    for name in ["node", "founders", "join"] {
        let error =
            resolved(&flags(&[("data-dir", "no-such-directory"), (name, " ")]), None).unwrap_err();
        assert!(error.to_string().contains("create a cluster of its own"), "{error}");
    }
}

#[test]
fn cluster_member_needs_explicit_settings() {
    for (pairs, problem) in [
        (vec![("node", "1")], "data-dir: it is required"),
        (vec![("join", "http://a:1")], "data-dir: it is required"),
        (vec![("join", "http://a:1"), ("data-dir", "no-such")], "node: it is required"),
        (vec![("founders", "1=a:1"), ("data-dir", "no-such")], "node: it is required"),
        (vec![("node", "1"), ("data-dir", "no-such")], "holds no cluster yet"),
        (vec![("node", "from-hostname"), ("data-dir", "no-such")], "holds no cluster yet"),
    ] {
        let error = resolved(&flags(&pairs), None).unwrap_err();
        assert!(error.to_string().contains(problem), "{pairs:?}: {error}");
    }
}

#[test]
fn all_nodes_can_have_the_same_settings() {
    let start = |node: &'static str| {
        let founders = "1=a-0:1,2=a-1:1,3=a-2:1";
        let more = [("listen", "10.0.0.1:1"), ("groups", "24"), ("join", "http://a-0:1")];
        let pairs = [&more[..], &[("data-dir", "d"), ("founders", founders), ("node", node)]];
        started(&pairs.concat())
    };
    let (node, founds) = start("from-hostname");
    assert_eq!((node, members(&founds).len()), (NodeId(2), 3), "the host is tetrarch-1");
    let joins = ClusterEntry::Join(vec!["http://a-0:1".into()]);
    assert_eq!(start("4"), (NodeId(4), joins.clone()));
    assert_eq!(start("from-hostname+100"), (NodeId(102), joins));
    for wrong in ["from-hostname-1", "from-hostname+", "from-hostname+x", "hostname"] {
        let error = with(&[("node", wrong)]).unwrap_err().to_string();
        assert!(error.contains(&format!("node = \"{wrong}\"")), "{error}");
    }
    let nameless = Machine { host_name: Some("web".into()), ..machine() };
    let error = resolve(&flags(&[("node", "from-hostname")]), None, nameless).unwrap_err();
    assert!(error.to_string().contains("the host name \"web\" does not end"), "{error}");
}

#[test]
fn etcd_settings_are_checked() {
    let etcd = with(&[]).unwrap().etcd;
    assert_eq!((etcd.request_bytes_max, etcd.txn_ops_max), (1536 << 10, 128));
    assert!(!etcd.requires_client_cert);
    let listen = ("etcd-listen", "e=127.0.0.1:2379");
    let urls = ("etcd-advertise-url", "e=https://a:1/, e=http://[::1]:2");
    let etcd = with(&[listen, urls, ("etcd-max-request-bytes", "2MiB")]).unwrap().etcd;
    let expected = ["https://a:1", "http://[::1]:2"].map(|url| ("e".to_owned(), url.to_owned()));
    assert_eq!((etcd.request_bytes_max, etcd.advertised_urls), (2 << 20, expected.to_vec()));
    let tls = [("tls-cert", "c"), ("tls-key", "k"), ("tls-ca", "a"), ("etcd-trusted-ca", "t")];
    assert!(with(&tls).unwrap().etcd.requires_client_cert);
    for (setting, text, problem) in [
        ("etcd-advertise-url", "http://a:1", "is not NAME=URL"),
        ("etcd-advertise-url", "f=http://a:1", "has no listener"),
        ("etcd-advertise-url", "e=a:1", "has no http://"),
        ("etcd-advertise-url", "e=http://a", "has no port"),
        ("etcd-advertise-url", "e=http://a:1/v3", "without a path"),
        ("etcd-max-request-bytes", "10485760", "from 1024 to 3072000"),
        ("etcd-max-txn-ops", "0", "out of bounds"),
        ("etcd-client-cert-auth", "true", "need TLS"),
        ("etcd-trusted-ca", "t", "need TLS"),
        ("max-watches", "0", "out of bounds"),
    ] {
        let error = with(&[listen, (setting, text)]).unwrap_err().to_string();
        assert!(error.contains(problem), "{error}");
    }
}

#[test]
fn founders_wait_as_long_as_a_member_needs_to_call() {
    let wait = |more: &[(&'static str, &'static str)]| {
        let entry = with(more).unwrap().entry;
        let ClusterEntry::Found(settings) = entry else { panic!("{entry:?}") };
        settings.wait.as_secs()
    };
    assert_eq!(wait(&[("founders", "1=a:1,2=127.0.0.1:7102")]), 5);
    assert_eq!(wait(&[("founders", "1=localhost:1,2=[::1]:2,3=127.0.0.1:3")]), 2);
    assert_eq!(wait(&[("founders", "2=a:1")]), 0);
    assert_eq!(wait(&[("founding-wait", "0s")]), 0);
    assert_eq!(wait(&[("founding-wait", "1m")]), 60);
    let error = with(&[("founding-probe", "a:1")]).unwrap_err().to_string();
    assert!(error.contains("founding-probe") && error.contains("has no http://"), "{error}");
}
