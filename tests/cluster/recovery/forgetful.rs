//! A data directory that has lost votes and entries cannot take part under its old identity.

use std::fs;
use std::path::{Path, PathBuf};

use crate::eventual::bridge::{change, create, read};
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;
use crate::support::load::{Load, Plan};
use crate::support::seed::seeded;
use crate::support::wait::wait_until;
use crate::support::write_log::Reading;

/// The advice that the node must give its operator.
const ADVICE: &str = "cluster replace";

const COUNTERS: &str = r#"{"name":"counters","mode":"eventual","type":"counter"}"#;

#[tokio::test(flavor = "multi_thread")]
async fn wiped_directory_is_rejected() {
    let mut rng = seeded();
    let mut cluster = Cluster::start(&Shape::default()).await;
    let load = Load::start(&cluster.api, &cluster.all_urls(), &Plan::spread(16), &mut rng);
    load.progress(200).await;
    cluster.kill(2);
    load.slow_down();
    fs::remove_dir_all(&cluster.node(2).data_dir).unwrap();
    refused(&mut cluster, 2, "is not the one that the cluster knows").await;
    load.progress(200).await;
    let write_log = load.stop().await;
    write_log.check(&cluster.api, &cluster.urls(&[1, 3]), Reading::Linearizable).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_from_an_old_copy_is_rejected() {
    let mut rng = seeded();
    let mut cluster = Cluster::start(&Shape::default()).await;
    let load = Load::start(&cluster.api, &cluster.all_urls(), &Plan::spread(16), &mut rng);
    load.progress(200).await;
    cluster.kill(3);
    load.slow_down();
    let data = cluster.node(3).data_dir.clone();
    let backup = data.with_extension("backup");
    copy(&data, &backup);
    cluster.restart(3);
    cluster.wait_ready(3).await;
    cluster.wait_leaders_home(1).await;
    load.progress(400).await;
    cluster.kill(3);
    load.slow_down();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&backup, &data).unwrap();
    refused(&mut cluster, 3, "is an old copy").await;
    load.progress(200).await;
    let write_log = load.stop().await;
    write_log.check(&cluster.api, &cluster.urls(&[1, 2]), Reading::Linearizable).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn offline_writes_of_an_old_copy_give_no_vote_and_can_be_saved() {
    let mut cluster = Cluster::start(&Shape { groups: Some(1), ..Shape::default() }).await;
    create(&cluster, COUNTERS.to_owned()).await;
    change(&cluster, 3, "counters", r#"{"add":1}"#).await;
    cluster.terminate(3).await;
    let data = cluster.node(3).data_dir.clone();
    let (old, file) = (data.with_extension("old"), data.with_extension("copy"));
    copy(&data, &old);
    cluster.restart(3);
    cluster.wait_ready(3).await;
    change(&cluster, 3, "counters", r#"{"add":10000}"#).await;
    cluster.wait_converged("counters").await;
    // The next change of the catalog, which node 1 leads, needs an answer of node 3.
    cluster.wait_leaders_home(1).await;
    cluster.kill(2);
    create(&cluster, r#"{"name":"later"}"#.to_owned()).await;
    cluster.terminate(1).await;
    cluster.kill(3);

    fs::remove_dir_all(&data).unwrap();
    fs::rename(&old, &data).unwrap();
    cluster.restart(3);
    for _ in 0..100 {
        change(&cluster, 3, "counters", r#"{"add":1}"#).await;
    }
    cluster.kill(3);
    [1, 2].into_iter().for_each(|node| cluster.restart(node));
    cluster.wait_ready(1).await;
    refused(&mut cluster, 3, "--export FILE").await;

    let (data, file, url) = (data.to_str().unwrap(), file.to_str().unwrap(), cluster.url(1));
    let ran = tetrarch(&["inspect", data, "--ns", "default", "--export", file]).await;
    assert!(!ran.success && ran.stderr.contains("it is not eventual"), "{ran:?}");
    let export = ["inspect", data, "--ns", "counters", "--export", file];
    let import = ["ns", "import", "counters", file, "--endpoint", &url];
    for command in [export, import, import] {
        let ran = tetrarch(&command).await;
        assert!(ran.success, "{ran:?}");
    }
    assert_eq!(read(&cluster, 1, "counters").await, "10101");
    let ran = tetrarch(&["ns", "delete", "counters", "--yes", "--endpoint", &url]).await;
    assert!(ran.success && ran.stderr.contains("node 3 does not respond"), "{ran:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn unsent_write_is_saved_from_the_log_without_a_checkpoint() {
    let shape = Shape { groups: Some(1), flags: vec!["--eventual-log-kib=4"], ..Shape::default() };
    let mut cluster = Cluster::start(&shape).await;
    create(&cluster, COUNTERS.to_owned()).await;
    let data = cluster.node(3).data_dir.clone();
    for _ in 0..150 {
        change(&cluster, 3, "counters", r#"{"add":1}"#).await;
    }
    let checkpoint = wait_until("the log is trimmed behind a checkpoint", async || {
        let groups = fs::read_dir(data.join("checkpoints")).unwrap().map(Result::unwrap);
        let mut shards = groups.filter(|group| group.file_name().len() > 9).map(|it| it.path());
        shards.find(|shard| shard.join("manifest").exists()).ok_or_else(String::new)
    })
    .await;
    cluster.wait_converged("counters").await;
    cluster.terminate(1).await;
    cluster.kill(2);
    change(&cluster, 3, "counters", r#"{"add":1000}"#).await;
    cluster.kill(3);
    fs::remove_dir_all(checkpoint).unwrap();
    [1, 2].into_iter().for_each(|node| cluster.restart(node));
    cluster.wait_ready(1).await;

    let (file, url) = (data.with_extension("copy"), cluster.url(1));
    let (data, file) = (data.to_str().unwrap(), file.to_str().unwrap());
    let ran = tetrarch(&["inspect", data, "--ns", "counters", "--json"]).await;
    assert!(!ran.success, "the rows are whole: {ran:?}");
    let exported = tetrarch(&["inspect", data, "--ns", "counters", "--export", file]).await;
    let ran = tetrarch(&["ns", "import", "counters", file, "--endpoint", &url]).await;
    assert!(ran.success, "{exported:?} {ran:?}");
    assert_eq!(read(&cluster, 1, "counters").await, "1150");
}

#[tokio::test(flavor = "multi_thread")]
async fn short_or_missing_file_is_refused_or_loses_nothing() {
    let mut cluster = Cluster::start(&Shape { groups: Some(1), ..Shape::one_node() }).await;
    let (api, url, data) = (cluster.api.clone(), cluster.url(1), cluster.node(1).data_dir.clone());
    create(&cluster, COUNTERS.to_owned()).await;
    api.put_surely(&url, b"before", "1".into()).await;
    assert_eq!(api.get_path(&url, "/v1/cluster/groups/1/rows").await.unwrap().status, 200);
    api.put_surely(&url, b"after", "1".into()).await;
    change(&cluster, 1, "counters", r#"{"add":1}"#).await;
    cluster.kill(1);
    let whole = data.with_extension("whole");
    fs::rename(&data, &whole).unwrap();
    let mut refusals = 0;
    for (file, is_cut) in
        durable_files(&whole).iter().flat_map(|file| [(file, true), (file, false)])
    {
        copy(&whole, &data);
        let (bytes, path) =
            (fs::read(file).unwrap(), data.join(file.strip_prefix(&whole).unwrap()));
        fs::remove_file(&path).unwrap();
        if is_cut {
            fs::write(&path, &bytes[..1024.min(bytes.len() / 3)]).unwrap();
        }
        cluster.restart(1);
        let serves = wait_until("the node serves or ends", async || {
            if cluster.node_mut(1).exited().is_some() {
                return Ok(false);
            }
            for key in ["default/keys/before", "default/keys/after", "counters/keys/all"] {
                match api.get_path(&url, &format!("/v1/ns/{key}")).await {
                    Ok(answer) if answer.status < 500 => {
                        assert_eq!(answer.text(), "1", "{}", path.display());
                    }
                    other => return Err(format!("{}: {other:?}", path.display())),
                }
            }
            Ok(true)
        });
        if serves.await {
            assert!(!path.ends_with("identity"), "it serves under a new identity");
        } else {
            let log = cluster.node(1).log();
            assert!(
                log.lines().last().unwrap().contains("replace the node"),
                "{}",
                cluster.node(1).tail()
            );
            refusals += 1;
        }
        cluster.kill(1);
        fs::remove_dir_all(&data).unwrap();
    }
    assert!(refusals >= 5, "identity, log and checkpoint were refused only {refusals} times");
}

/// Returns the files below a directory that a start after a crash needs.
fn durable_files(dir: &Path) -> Vec<PathBuf> {
    let is_read = |name: &str| {
        !["index", "history-index", "timeline", "LOCK", "spare-"]
            .iter()
            .any(|unread| name.starts_with(unread))
    };
    let entries = fs::read_dir(dir).unwrap().map(Result::unwrap);
    let paths = entries
        .filter(|entry| is_read(&entry.file_name().to_string_lossy()))
        .map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { durable_files(&path) } else { vec![path] }).collect()
}

/// Starts the node with its old command line: it must end by itself, with an explanation.
async fn refused(cluster: &mut Cluster, id: u64, why: &str) {
    cluster.restart(id);
    let node = cluster.node_mut(id);
    let status = node.wait_exit().await;
    assert!(!status.success(), "node {id} ended as if nothing were wrong:\n{}", node.tail());
    assert!(status.code().is_some(), "node {id} ended by a signal: {status}");
    let log = node.log();
    assert!(log.contains(why), "node {id} does not say why:\n{}", node.tail());
    assert!(log.contains(ADVICE), "node {id} does not say what to do:\n{}", node.tail());
}

pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}
