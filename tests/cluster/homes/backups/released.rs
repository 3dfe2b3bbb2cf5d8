//! The backup tool of release 0.5.0 works with homes, or says why not.

use std::path::Path;

use super::{Fixture, MOST_OF_EU, ONE_FULL_REGION};
use crate::support::command::tool;
use crate::upgrade::{RELEASE_0_5_0, older_binary};

/// Runs a command with the older tool, and returns its output or its error.
fn run_older(fixture: &Fixture, older: &Path, command: &str) -> Result<String, String> {
    let endpoint = format!("TETRARCH_ENDPOINTS={}", fixture.cluster.url(fixture.endpoint));
    let mut arguments = vec![endpoint.as_str(), older.to_str().unwrap()];
    arguments.extend(fixture.arguments(command));
    tool("env", &arguments)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: builds release 0.5.0"]
async fn released_backup_tool_never_omits_a_home() {
    let Some(older) = older_binary(RELEASE_0_5_0) else { return };
    let mut fixture = Fixture::start(&ONE_FULL_REGION).await;
    run_older(&fixture, &older, "backup create LOCATION").unwrap();
    fixture.refused("backup restore --ns orders=o LOCATION", "give --home").await;
    fixture.run("backup restore --ns orders=o --home eu LOCATION").await;
    assert_eq!(fixture.value("o").await, "first");

    fixture.run("backup create LOCATION").await;
    for command in ["verify", "prune --keep 1", "restore --ns default=d"] {
        run_older(&fixture, &older, &format!("backup {command} LOCATION")).unwrap();
    }
    let both = "backup restore --ns default=d2 --ns orders=o2 LOCATION";
    let refusal = run_older(&fixture, &older, both).unwrap_err();
    assert!(refusal.contains("the `tetrarch` of the cluster's release"), "{refusal}");
    assert!(!fixture.try_run("ns get d2").await.success);

    fixture.lose(&MOST_OF_EU).await;
    let failure = run_older(&fixture, &older, "backup create LOCATION").unwrap_err();
    assert!(failure.contains("cannot read"), "{failure}");
    fixture.refused("backup create LOCATION", "lacks the homes o, orders").await;
    for command in ["verify", "prune --keep 1", "restore --ns default=d3"] {
        let refusal = run_older(&fixture, &older, &format!("backup {command} LOCATION"));
        assert!(refusal.as_ref().unwrap_err().contains("format 2"), "{command}: {refusal:?}");
    }
    assert_eq!(fixture.backups().await.len(), 2);
}
