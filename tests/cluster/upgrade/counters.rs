//! A restore into release 0.5.0 is refused if a counter would get back additions that were deleted.

use super::{RELEASE_0_5_0, older_binary};
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{ProgramOutput, tetrarch};

async fn run(cluster: &Cluster, line: &str) -> ProgramOutput {
    let endpoint = format!("--endpoint={}", cluster.url(1));
    tetrarch(&Vec::from_iter(line.split(' ').chain([endpoint.as_str()]))).await
}

async fn done(cluster: &Cluster, line: &str) -> String {
    let output = run(cluster, line).await;
    assert!(output.success, "{line}: {output:?}");
    output.stdout
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: builds release 0.5.0"]
async fn restore_into_0_5_0_refuses_a_counter_deleted_during_an_addition() {
    let Some(older) = older_binary(RELEASE_0_5_0) else { return };
    let adding = Cluster::start(&Shape::one_node()).await;
    let deleting = Cluster::start(&Shape::one_node()).await;
    let target = Cluster::start(&Shape { program: Some(older), ..Shape::one_node() }).await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().display();
    let carry = async || {
        done(&adding, &format!("ns export hits {path}/export")).await;
        done(&deleting, &format!("ns import hits {path}/export")).await;
    };
    for cluster in [&adding, &deleting] {
        done(cluster, "ns create --mode eventual --type counter hits").await;
    }
    done(&adding, "kv add --ns hits page 1000").await;
    carry().await;
    done(&deleting, &format!("backup create {path}/before")).await;
    done(&deleting, "kv delete --ns hits page").await;
    done(&adding, "kv add --ns hits page 1").await;
    carry().await;
    assert_eq!(done(&deleting, "kv get --ns hits page").await.trim(), "1");
    done(&deleting, &format!("backup create {path}/after")).await;

    done(&target, &format!("backup restore --ns hits=before {path}/before")).await;
    assert_eq!(done(&target, "kv get --ns before page").await.trim(), "1000");
    let refusal = run(&target, &format!("backup restore --ns hits=after {path}/after")).await;
    assert!(!refusal.success && refusal.stderr.contains("upgrade and finalize"), "{refusal:?}");
    assert!(!run(&target, "kv get --ns after page").await.success);
}
