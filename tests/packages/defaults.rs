//! `tetrarch serve` without settings: a cluster of one node, which can grow, and whose nodes continue as
//! who they are.

use std::process::Command;

use bytes::Bytes;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use super::Server;
use crate::support::api::Api;
use crate::support::node::binary;
use crate::support::ports;

/// Returns the id of the node that answers there.
async fn id(api: &Api, url: &str) -> Value {
    let answer = api.get_path(url, "/v1/cluster").await.unwrap();
    assert_eq!(answer.status, 200, "a ready node refuses: {}", answer.text());
    serde_json::from_slice::<Value>(&answer.body).unwrap()["answered_by"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_settings_keeps_its_identity() {
    let home = TempDir::with_prefix("tetrarch-test-").unwrap();
    let (api, ports) = (Api::new(), ports::free(2));
    let serve = |args: &[&str]| -> Command {
        let mut command = binary();
        command.env("HOME", home.path()).env_remove("XDG_DATA_HOME").arg("serve").args(args);
        command
    };
    let first = Server::start(serve(&[]), ports[0], &api).await;
    assert!(home.path().join(".local/share/tetrarch/identity").exists());
    assert_eq!(api.put(&first.url, b"k", Bytes::from("v")).await.unwrap().status, 201);

    let data = home.path().join("second");
    let data = ["--data-dir", data.to_str().unwrap()];
    let joins = [&data[..], &["--node", "7", "--join", &first.url]].concat();
    let second = Server::start(serve(&joins), ports[1], &api).await;
    assert!(!second.end(Signal::KILL));
    let second = Server::start(serve(&data), ports[1], &api).await;
    assert_eq!(id(&api, &second.url).await, 7);

    assert!(!first.end(Signal::KILL));
    let first = Server::start(serve(&[]), ports[0], &api).await;
    assert_eq!(id(&api, &first.url).await, 1);
    assert_eq!(api.get(&second.url, b"k").await.unwrap().text(), "v");
}
