//! Tests of the files that `init` writes, and of its parsers. The manual's tests run the clusters.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use clap::Parser;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    args: InitArgs,
}

fn init(dir: &Path, words: &str) -> Result<(), String> {
    let words = ["init", "--dir", dir.to_str().unwrap()].into_iter().chain(words.split(' '));
    let line = Line::try_parse_from(words).map_err(|error| error.to_string())?;
    run(&line.args, &Env::system()).map_err(|error| error.text)
}

/// Returns all files below a directory, with their texts.
fn tree(dir: &Path) -> BTreeMap<PathBuf, String> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let below = |path: PathBuf| match path.is_dir() {
        true => tree(&path),
        false => [(path.clone(), fs::read_to_string(path).unwrap())].into(),
    };
    paths.flat_map(below).collect()
}

const THREE: &str = "--backup-to /mnt/b --host kv.example 10.0.0.1 kv-2:9000 fd00::3";

#[tokio::test]
async fn no_file_is_overwritten_and_no_node_gets_the_ca_key_or_token() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("my cluster");
    init(&dir, THREE).unwrap();
    let first = tree(root.path());
    let key = &first[&dir.join("ca/ca-key.pem")];
    for secret in [key, &first[&dir.join("admin.token")]] {
        assert_eq!(first.values().filter(|text| text.contains(secret.trim())).count(), 1);
    }
    for words in [THREE, "--add --node 3 10.0.0.9"] {
        assert!(init(&dir, words).unwrap_err().contains("exists and is not changed"));
        assert_eq!(tree(root.path()), first);
    }
    init(&dir, "--add 10.0.0.4").unwrap();
    let mut later = tree(root.path());
    later.retain(|path, _| !path.to_str().unwrap().contains("node-4"));
    assert_eq!(later, first);
}

#[tokio::test]
async fn a_replacement_joins_the_others_with_their_settings() {
    let root = tempfile::tempdir().unwrap();
    let read = |name: &str| fs::read_to_string(root.path().join(name)).unwrap();
    init(root.path(), THREE).unwrap();
    let edited = read("node-3/tetrarch.toml") + "zone = \"c\"\ngroups = 6\nlog_format = \"json\"";
    fs::write(root.path().join("node-3/tetrarch.toml"), edited).unwrap();
    init(root.path(), "--add 10.0.0.1").unwrap();
    let settings: Table = read("node-4/tetrarch.toml").parse().unwrap();
    assert_eq!(settings["join"], vec!["https://[fd00::3]:7101", "https://kv-2:9000"].into());
    assert_eq!(settings["host_names"], vec!["kv.example"].into());
    assert_eq!(settings["tls_cert"], "/etc/tetrarch/node-4.pem".into());
    assert_eq!((&settings["node"], &settings["log_format"]), (&4.into(), &"json".into()));
    assert!(["zone", "groups", "founders"].iter().all(|key| !settings.contains_key(*key)));
    assert_eq!(read("node-4/cluster.secret"), read("node-1/cluster.secret"));
}

#[tokio::test]
async fn an_added_node_gets_only_the_hash_of_the_token() {
    let root = tempfile::tempdir().unwrap();
    let read = |name: &str| fs::read_to_string(root.path().join(name)).unwrap();
    init(root.path(), "10.0.0.1").unwrap();
    let mut settings: Table = read("node-1/tetrarch.toml").parse().unwrap();
    let hash = settings.remove("admin_token_sha256").unwrap();
    settings.insert("admin_token_file".to_owned(), "/etc/tetrarch/admin.token".into());
    fs::write(root.path().join("node-1/tetrarch.toml"), settings.to_string()).unwrap();
    fs::write(root.path().join("node-1/admin.token"), read("admin.token")).unwrap();
    init(root.path(), "--add 10.0.0.2").unwrap();
    let added: Table = read("node-2/tetrarch.toml").parse().unwrap();
    assert_eq!((&added["admin_token_sha256"], added.get("admin_token_file")), (&hash, None));
    assert!(!root.path().join("node-2/admin.token").exists());
}

#[tokio::test]
async fn wrong_arguments_leave_no_file() {
    let root = tempfile::tempdir().unwrap();
    for (words, cause) in [
        ("--backup-keep 3 a b c", "--backup-to"),
        ("--backup-to backups a b c", "relative"),
        ("--backup-to /b --backup-every often a b c", "backup-every"),
        ("--backup-to /var/tmp/b a b c", "cannot keep backups"),
        ("--backup-to /b a b A:7101", "twice"),
        ("--backup-to /b a:7101 a:7102", "--local"),
        ("--backup-to /b a:443", "1024"),
        ("--backup-to /b a localhost", "--local"),
        ("--backup-to /b a b c..d", "certificate"),
        ("--backup-to /b 10.0.0.256", "IP address"),
        ("--backup-to /b 0.0.0.0", "can reach"),
        ("--backup-to /b --env-file absent a", "absent"),
        ("--add a", "cannot be read"),
    ] {
        let error = init(&root.path().join("cluster"), words).unwrap_err();
        assert!(error.contains(cause), "{words}: {error}");
        assert_eq!(tree(root.path()), BTreeMap::new(), "{words}");
    }
}

#[test]
fn environment_files_are_read_as_people_write_them() {
    let text = "# keys\r\n\r\nexport A=a&b=c\r\nB = 'x y'\rC=\"\"";
    assert_eq!(environment::normalize(text).unwrap(), "A=\"a&b=c\"\nB=\"x y\"\nC=\"\"\n");
    for line in ["[default]", "=1", "1A=1", "A=1 B=2", "A=\"1\" B=\"2\"", "A='", "A=1 # key"] {
        assert_eq!(environment::normalize(&format!("\n{line}")), Err(2), "{line}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_shell_reads_each_value_unchanged(value in "[ -&(-=?-~é]{0,20}") {
        let script = environment::normalize(&format!("A='{value}'")).unwrap() + "printf %s \"$A\"";
        // No program can be found and no output redirected, in case a value is not quoted.
        let read = Command::new("/bin/sh").env("PATH", "/none").args(["-c", &script]).output();
        prop_assert_eq!(read.unwrap().stdout, value.as_bytes());
    }

    #[test]
    fn an_accepted_address_is_read_back(
        text in r"(\[?[1f:]{2,5}\]?|[aB.]{1,4}|10\.0\.0\.[0-9]{1,3})(:[0-9]{0,5})?",
    ) {
        if let Ok(address) = text.parse::<Address>() {
            prop_assert_eq!(address.url().parse(), Ok(address));
        }
    }
}
