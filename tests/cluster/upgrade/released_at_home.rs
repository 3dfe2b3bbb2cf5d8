//! The clients and the command line of release 0.5.0 work with a home, or say why not. Its nodes get no home.

use super::{RELEASE_0_5_0, accepted, change, older_binary, wait_upgrade};
use crate::conformance::run_released_at_home;
use crate::homes::PATIENT;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{ProgramOutput, tetrarch, tool};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: installs the packages of release 0.5.0"]
async fn released_packages_use_a_home() {
    run_released_at_home().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: builds release 0.5.0"]
async fn released_command_line_uses_a_home() {
    let Some(older) = older_binary(RELEASE_0_5_0) else { return };
    let cluster = crate::homes::start(&["eu", "eu", "eu", "us"]).await;
    let endpoint = format!("--endpoint={}", cluster.url(4));
    let created = create_home(&cluster).await;
    assert!(created.success, "{created:?}");
    let run = |line: &str| {
        let arguments =
            Vec::from_iter([endpoint.as_str(), PATIENT].into_iter().chain(line.split(' ')));
        tool(older.to_str().unwrap(), &arguments)
    };

    let lease = run("lease grant 5m --ns orders --near k").unwrap();
    let lease = lease.trim();
    run(&format!("kv put --ns orders k value --lease {lease}")).unwrap();
    let expectations = [
        ("kv get --ns orders k", "value"),
        ("kv export --ns orders", "value"),
        ("lock --ns orders job -- echo held", "held"),
        ("lease list", lease),
        ("ns list", "home"),
        ("ns get orders", "home"),
        ("cluster status", "leader"),
    ];
    for (line, expected) in expectations {
        let output = run(line).unwrap();
        assert!(output.contains(expected), "{line}: {output}");
    }

    let foreign = run("lease grant 5m").unwrap();
    let refusal = run(&format!("kv put --ns orders k other --lease {}", foreign.trim()));
    assert!(refusal.unwrap_err().contains("takes only leases of its own"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: builds release 0.5.0"]
async fn home_is_refused_until_the_upgrade_is_finalized() {
    let Some(older) = older_binary(RELEASE_0_5_0) else { return };
    let shape = Shape { program: Some(older), ..Shape::default() };
    let mut cluster = crate::homes::start_with(&["eu", "eu", "eu"], shape).await;
    wait_upgrade(&cluster, "the new cluster has its format", |upgrade| upgrade.is_none()).await;
    let refusal = create_home(&cluster).await;
    assert!(!refusal.success && refusal.stderr.contains("unknown field `home`"), "{refusal:?}");
    for node in cluster.ids() {
        change(&mut cluster, node, None).await;
        let refusal = create_home(&cluster).await;
        assert!(!refusal.success && refusal.stderr.contains("finalize"), "{refusal:?}");
    }
    accepted(&cluster, &["finalize"]).await;
    wait_upgrade(&cluster, "no upgrade is pending", |upgrade| upgrade.is_none()).await;
    let created = create_home(&cluster).await;
    assert!(created.stdout.contains("home: eu"), "{created:?}");
}

async fn create_home(cluster: &Cluster) -> ProgramOutput {
    let url = cluster.url(1);
    tetrarch(&["ns", "create", "orders", "--home", "eu", "--endpoint", &url, PATIENT]).await
}
