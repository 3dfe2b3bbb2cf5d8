//! Backups of one moment, and archives of many: all groups have the writes that were acknowledged before the
//! moment, and no later ones.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use reqwest::Method;
use tempfile::TempDir;
use tetrarch::client::{Client, ClientOptions, LogPosition, ReadMode, WriteOptions};
use tetrarch::runtime::Env;
use tetrarch_backup::time_text;
use tetrarch_units::parse_time;
use tokio::task::JoinSet;

use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{ProgramOutput, tetrarch};
use crate::support::node::binary;
use crate::support::wait::wait_until;

/// Keys that are written in turn; they are in different groups.
const KEYS: u64 = 48;

fn client(cluster: &Cluster) -> Client {
    let endpoints = cluster.all_urls();
    let options = ClientOptions { endpoints, timeout: Duration::from_secs(30), pinned: false };
    Client::new(options, &Env::system()).unwrap()
}

async fn run(args: &[&str]) -> ProgramOutput {
    let ran = tetrarch(args).await;
    assert!(ran.success, "{args:?}: {}{}", ran.stdout, ran.stderr);
    ran
}

/// The groups and indexes of writes, in their order.
type Positions = Vec<(u64, u64)>;

/// Writes numbers, each after the one before was acknowledged, into the keys in turn. Every tenth write deletes
/// its key instead.
fn write_numbers(client: Client, written: Arc<AtomicU64>) -> tokio::task::JoinHandle<()> {
    tokio::spawn(async move {
        for n in 1..=u64::MAX {
            let key = format!("n/{}", n % KEYS);
            if n.is_multiple_of(10) {
                let options = WriteOptions::default();
                client.delete_with("default", key.as_bytes(), &options).await.unwrap();
            } else {
                client.put("default", key.as_bytes(), n.to_string().into()).await.unwrap();
            }
            written.store(n, Ordering::SeqCst);
        }
    })
}

/// Checks that the keys are those after one of the writes, and returns its number.
async fn moment(client: &Client) -> u64 {
    let mut found = Vec::new();
    for key in 0..KEYS {
        let key = format!("n/{key}");
        let row = client.get("default", key.as_bytes(), ReadMode::Linearizable).await.unwrap();
        found.push(row.map(|row| String::from_utf8_lossy(&row.value).parse::<u64>().unwrap()));
    }
    let newest = found.iter().flatten().copied().max().unwrap();
    // The writes directly after it may have deleted keys.
    let after = |last: u64| {
        (0..KEYS).map(move |key| {
            let n = last - (last + KEYS - key) % KEYS;
            (n > 0 && !n.is_multiple_of(10)).then_some(n)
        })
    };
    let all = (newest..newest + 2).find(|last| after(*last).eq(found.iter().copied()));
    all.unwrap_or_else(|| panic!("these are the keys of no moment: {found:?}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn consistent_backup_has_exactly_the_earlier_writes() {
    let location = TempDir::with_prefix("tetrarch-test-").unwrap();
    let dir = location.path().display().to_string();
    let (before, after) = {
        let cluster = Cluster::start(&Shape::steady()).await;
        let written = Arc::new(AtomicU64::new(0));
        let writer = write_numbers(client(&cluster), Arc::clone(&written));
        let at_least = async |count: u64| {
            wait_until("more numbers are written", async || {
                let written = written.load(Ordering::SeqCst);
                if written >= count { Ok(()) } else { Err(written.to_string()) }
            })
            .await;
        };
        // A busy eventual namespace, whose size changes all the time.
        let at = cluster.all_urls().join(",");
        run(&["ns", "create", "busy", "--mode", "eventual", "--type", "lww", "--endpoint", &at])
            .await;
        at_least(3 * KEYS).await;
        client(&cluster).put("busy", b"first", "v".into()).await.unwrap();
        let busy = client(&cluster);
        let other_writer = tokio::spawn(async move {
            for n in 0..=u64::MAX {
                busy.put("busy", format!("k{n}").as_bytes(), "v".into()).await.unwrap();
            }
        });
        let before = written.load(Ordering::SeqCst);
        run(&["backup", "create", "--one-moment", "--endpoint", &at, &dir]).await;
        let after = written.load(Ordering::SeqCst);
        assert!(!other_writer.is_finished(), "the other writer has failed");
        other_writer.abort();
        at_least(after + KEYS).await;
        writer.abort();
        (before, after)
    };
    assert!(after > before + 1, "nothing was written during the backup");
    run(&["backup", "verify", &dir]).await;
    let cluster = Cluster::start(&Shape { groups: Some(4), ..Shape::one_node() }).await;
    run(&["backup", "restore", "--endpoint", &cluster.url(1), &dir]).await;
    let moment = moment(&client(&cluster)).await;
    assert!((before..=after + 1).contains(&moment), "{before} <= {moment} <= {after}");
}

#[tokio::test(flavor = "multi_thread")]
async fn cut_respects_the_order_of_acknowledgements() {
    const WRITERS: usize = 6;
    const CUTS: usize = 60;
    let cluster = Cluster::start(&Shape::steady()).await;
    // Each writer notes the places of its writes in the logs, one after the other.
    let notes: Vec<Arc<Mutex<Positions>>> = (0..WRITERS).map(|_| Arc::default()).collect();
    let mut writers = JoinSet::new();
    for (writer, notes) in notes.iter().cloned().enumerate() {
        let client = client(&cluster);
        writers.spawn(async move {
            for n in 0..=u64::MAX {
                let key = format!("cut/{writer}/{}", n % KEYS);
                let written = client.put("default", key.as_bytes(), "x".into()).await.unwrap();
                let LogPosition { group, index, .. } = written.place;
                notes.lock().unwrap().push((group.unwrap(), index.unwrap()));
            }
        });
    }
    let asking = client(&cluster);
    let mut cuts: Vec<(Vec<usize>, BTreeMap<u64, u64>)> = Vec::new();
    while cuts.len() < CUTS {
        // A cut holds back all writes: without a pause, a busy machine would write nothing between
        // two of them.
        let seen: usize = cuts.last().map_or(0, |(before, _)| before.iter().sum());
        let before = wait_until("more is written between the cuts", async || {
            let now: Vec<usize> = notes.iter().map(|notes| notes.lock().unwrap().len()).collect();
            if now.iter().sum::<usize>() > seen { Ok(now) } else { Err(format!("{now:?}")) }
        })
        .await;
        let cut = asking.cut().await.unwrap();
        let indexes: BTreeMap<u64, u64> =
            cut.groups.iter().map(|group| (group.group, group.index)).collect();
        cuts.push((before, indexes));
    }
    writers.shutdown().await;
    for (before, cut) in &cuts {
        for (notes, before) in notes.iter().zip(before) {
            let notes = notes.lock().unwrap();
            let is_in = |(group, index): &(u64, u64)| *index <= cut[group];
            let first_out = notes.iter().position(|note| !is_in(note)).unwrap_or(notes.len());
            assert!(
                first_out >= *before,
                "write {first_out} of {before} before the cut is missing"
            );
            let later = notes[first_out..].iter().find(|note| is_in(note));
            assert_eq!(later, None, "it is in the cut, and write {first_out} before it is not");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn archive_restores_any_point_in_time() {
    let location = TempDir::with_prefix("tetrarch-test-").unwrap();
    let dir = location.path().display().to_string();
    let points = || {
        let backups = std::fs::read_dir(location.path().join("points")).into_iter().flatten();
        let files = backups.flat_map(|backup| std::fs::read_dir(backup.unwrap().path()).unwrap());
        files.count()
    };
    let (before, middle, time) = {
        let cluster = Cluster::start(&Shape::steady()).await;
        let at = cluster.url(3);
        let written = Arc::new(AtomicU64::new(0));
        let writer = write_numbers(client(&cluster), Arc::clone(&written));
        let mut archive = binary();
        archive.args(["backup", "archive", "--every", "300ms", "--endpoint", &at, &dir]);
        let mut archive =
            tokio::process::Command::from(archive).kill_on_drop(true).spawn().unwrap();
        let more_points = async |count: usize| {
            wait_until("the archive has more points", async || match points() {
                found if found >= count && written.load(Ordering::SeqCst) > 3 * KEYS => Ok(()),
                found => Err(found.to_string()),
            })
            .await;
        };
        more_points(3).await;
        let before = written.load(Ordering::SeqCst);
        more_points(points() + 2).await;
        let time = time_text(Env::system().clock.wall_ms());
        let middle = written.load(Ordering::SeqCst);
        more_points(points() + 3).await;
        archive.kill().await.unwrap();
        writer.abort();
        (before, middle, time)
    };
    let last = run(&["backup", "list", "--json", &dir]).await.stdout;
    let last: serde_json::Value = serde_json::from_str(&last).unwrap();
    assert_eq!(last["backups"].as_array().map(Vec::len), Some(1), "{last}");
    run(&["backup", "verify", &dir]).await;
    let cluster = Cluster::start(&Shape { groups: Some(4), ..Shape::one_node() }).await;
    let (at, client) = (cluster.url(1), client(&cluster));
    run(&["backup", "restore", "--at", &time, "--endpoint", &at, &dir]).await;
    let found = moment(&client).await;
    assert!((before..=middle + 1).contains(&found), "{before} <= {found} <= {middle}");

    // A point that is missing is never skipped.
    let args = ["backup", "restore", "--at", "2020-01-01T00:00:00Z", "--endpoint", &at, &dir];
    let early = tetrarch(&args).await;
    assert!(early.stderr.contains("no backup is that old"), "{}", early.stderr);
    let backup =
        std::fs::read_dir(location.path().join("points")).unwrap().next().unwrap().unwrap();
    let mut files: Vec<_> =
        std::fs::read_dir(backup.path()).unwrap().map(|file| file.unwrap().path()).collect();
    files.sort();
    std::fs::rename(&files[1], location.path().join("lost")).unwrap();
    let lost = tetrarch(&["backup", "verify", &dir]).await;
    assert!(
        lost.stderr.contains("does not continue the restore point before it"),
        "{}",
        lost.stderr
    );
}

/// Sends a request to a node, and returns the text of the response.
async fn ask(cluster: &Cluster, node: u64, method: Method, path: &str, body: &str) -> String {
    let request = cluster.api.request(method, &format!("{}/v1/ns/{path}", cluster.url(node)));
    let request = request.header("content-type", "text/plain").body(body.to_owned());
    let response = cluster.api.send(request).await.unwrap();
    assert!(response.status < 300, "{path}: {}", response.text());
    response.text()
}

#[tokio::test(flavor = "multi_thread")]
async fn eventual_namespace_is_restored_under_a_new_name() {
    let location = TempDir::with_prefix("tetrarch-test-").unwrap();
    let dir = location.path().display().to_string();
    let cluster = Cluster::start(&Shape::steady()).await;
    let at = cluster.url(1);
    run(&["ns", "create", "notes", "--mode", "eventual", "--type", "lww", "--endpoint", &at]).await;
    for n in 0..30 {
        ask(&cluster, 1 + n % 3, Method::PUT, &format!("notes/keys/{n}"), &format!("v{n}")).await;
    }
    cluster.wait_converged("notes").await;
    run(&["backup", "create", "--endpoint", &at, &dir]).await;
    for n in 0..30 {
        ask(&cluster, 1 + n % 2, Method::DELETE, &format!("notes/keys/{n}"), "").await;
    }
    let restore = ["backup", "restore", "--ns", "notes=old", "--endpoint", &at, &dir];
    run(&restore).await;
    // A node answers 503 `restoring` until its copy of the catalog has the end of the restore.
    for node in 2..=3 {
        wait_until("the node serves the restored namespace", async || {
            let url = format!("{}/v1/ns/old/keys?limit=1", cluster.url(node));
            let page = cluster.api.send(cluster.api.request(Method::GET, &url)).await.unwrap();
            if page.status == 200 { Ok(()) } else { Err(page.text()) }
        })
        .await;
    }
    // The writes of each node are counted from 1 in every namespace: new ones must not be taken for old ones.
    for n in 0..30 {
        ask(&cluster, 1 + n % 3, Method::PUT, &format!("old/keys/new{n}"), &format!("w{n}")).await;
    }
    cluster.wait_converged("old").await;
    for node in 1..=3 {
        for n in 0..30 {
            for (key, value) in
                [(n.to_string(), format!("v{n}")), (format!("new{n}"), format!("w{n}"))]
            {
                let path = format!("old/keys/{key}");
                assert_eq!(ask(&cluster, node, Method::GET, &path, "").await, value);
            }
        }
    }
    for n in 0..30 {
        ask(&cluster, 1, Method::DELETE, &format!("old/keys/{n}"), "").await;
        ask(&cluster, 1, Method::DELETE, &format!("old/keys/new{n}"), "").await;
    }
    // A restore replaces the empty namespace, so the deletes do not win over the same writes.
    cluster.wait_converged("old").await;
    run(&restore).await;
    for n in 0..30 {
        assert_eq!(
            ask(&cluster, 1, Method::GET, &format!("old/keys/{n}"), "").await,
            format!("v{n}")
        );
    }
}

/// Returns the last moment of each backup in a place.
async fn last_moments(dir: &str) -> Vec<String> {
    let listed = tetrarch(&["backup", "list", "--json", dir]).await.stdout;
    let listed: serde_json::Value = serde_json::from_str(&listed).unwrap_or_default();
    let backups = listed["backups"].as_array().into_iter().flatten();
    backups.filter_map(|backup| Some(backup["last_moment"].as_str()?.to_owned())).collect()
}

/// Waits until each of two archives has stored a moment after the present one.
async fn both_archives_go_on(dir: &str) {
    let now = Env::system().clock.wall_ms();
    wait_until("both archives have a later moment", async || {
        let moments = last_moments(dir).await;
        let later = moments.iter().filter(|moment| parse_time(moment).unwrap() > now);
        if later.count() == 2 { Ok(()) } else { Err(format!("{moments:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_takes_the_newest_sources_of_the_chosen_cluster() {
    let location = TempDir::with_prefix("tetrarch-test-").unwrap();
    let dir = location.path().display().to_string();
    let shape = Shape { groups: Some(2), ..Shape::one_node() };
    let (old, new) = tokio::join!(Cluster::start(&shape), Cluster::start(&shape));
    let (from, to) = (old.url(1), new.url(1));
    run(&["ns", "create", "carts", "--mode", "eventual", "--type", "lww", "--endpoint", &from])
        .await;
    let archives = [&from, &to].map(|at| {
        let mut archive = binary();
        archive.args(["backup", "archive", "--every", "300ms", "--endpoint", at, &dir]);
        tokio::process::Command::from(archive).kill_on_drop(true).spawn().unwrap()
    });
    both_archives_go_on(&dir).await;
    ask(&old, 1, Method::PUT, "carts/keys/a", "in the plain backup").await;
    let plain = wait_until("no archive holds the place", async || {
        let made = tetrarch(&["backup", "create", "--endpoint", &from, &dir]).await;
        if made.success { Ok(made.stdout.trim().to_owned()) } else { Err(made.stderr) }
    })
    .await;
    ask(&old, 1, Method::PUT, "default/keys/b", "in a point").await;
    // One of the clusters is idle.
    both_archives_go_on(&dir).await;
    for mut archive in archives {
        archive.kill().await.unwrap();
    }
    assert_eq!(last_moments(&dir).await.len(), 3, "an archive has made a second backup");
    let verified = run(&["backup", "verify", &dir]).await.stdout;
    assert_eq!(verified.matches("is intact").count(), 3, "{verified}");

    let id = client(&old).cluster_status().await.unwrap().status.view.cluster.unwrap();
    let restore = ["backup", "restore", "--json", "--endpoint", &to, &dir];
    let asked = tetrarch(&restore).await;
    assert!(!asked.success && asked.stderr.contains(&format!("{id}: 2 backups")), "{asked:?}");
    let restore = [&restore[..], &["--cluster", &id[..8]]].concat();
    let late = run(&[&restore[..], &["--at", "2999-01-01T00:00:00Z"]].concat()).await;
    let said: serde_json::Value = serde_json::from_str(&late.stdout).unwrap();
    assert!(said["warnings"].to_string().contains("default lacks the writes between"), "{said}");
    assert_eq!(said["sources"][0]["backup"], plain, "{said}");
    assert_eq!(said["sources"][1]["until"], said["moment"], "{said}");
    assert_eq!(said["one_moment"], true, "{said}");
    assert_eq!(ask(&new, 1, Method::GET, "carts/keys/a", "").await, "in the plain backup");
    assert_eq!(ask(&new, 1, Method::GET, "default/keys/b", "").await, "in a point");
}
