//! The manifest for Kubernetes: its objects fit each other, and its variables are settings that give
//! each pod the right node.

use serde::Deserialize;
use serde_json::Value;
use tetrarch::config::{ClusterEntry, Machine, RawSetting, SETTINGS, Source, resolve, variable};

const MANIFEST: &str = include_str!("../../src/packaging/kubernetes.yaml");

/// Returns the object of this kind and name.
fn object(kind: &str, name: &str) -> Value {
    let documents = serde_yaml_ng::Deserializer::from_str(MANIFEST);
    let objects = documents.map(|document| Value::deserialize(document).unwrap());
    let mut found = objects.filter(|o| o["kind"] == kind && o["metadata"]["name"] == name);
    found.next().unwrap_or_else(|| panic!("there is no {kind} {name}"))
}

fn container() -> Value {
    object("StatefulSet", "tetrarch")["spec"]["template"]["spec"]["containers"][0].clone()
}

/// Returns the paths of the probes.
pub(crate) fn probe_paths() -> Vec<String> {
    let container = container();
    let probes = ["startupProbe", "livenessProbe", "readinessProbe"];
    probes.map(|probe| container[probe]["httpGet"]["path"].as_str().unwrap().to_owned()).into()
}

/// Returns the settings of a pod, as the node reads them there.
fn settings(pod: &str) -> Vec<RawSetting> {
    let mut settings = Vec::new();
    for entry in container()["env"].as_array().unwrap() {
        let name = entry["name"].as_str().unwrap();
        if name == "POD_NAME" {
            assert_eq!(entry["valueFrom"]["fieldRef"]["fieldPath"], "metadata.name");
            continue;
        }
        let setting = SETTINGS.iter().find(|setting| variable(setting) == name);
        let setting = setting.unwrap_or_else(|| panic!("{name} is no setting"));
        let text = entry["value"].as_str().unwrap().replace("$(POD_NAME)", pod);
        settings.push(RawSetting {
            setting: (*setting).to_owned(),
            text,
            source: Source::Environment,
        });
    }
    settings
}

#[test]
fn first_pods_found_the_cluster_and_others_join() {
    let set = object("StatefulSet", "tetrarch")["spec"].clone();
    let nodes = set["serviceName"].as_str().unwrap().to_owned();
    assert_eq!(object("Service", &nodes)["spec"]["publishNotReadyAddresses"], true);
    let founders = set["replicas"].as_u64().unwrap();
    for ordinal in 0..founders + 2 {
        let pod = format!("tetrarch-{ordinal}");
        let machine = Machine { data_home: Err("none".into()), host_name: Some(pod.clone()) };
        let config = resolve(&settings(&pod), None, machine).unwrap();
        assert_eq!(config.node.0, ordinal + 1);
        assert_eq!(config.advertise, Some(format!("{pod}.{nodes}:7101")));
        match config.entry {
            ClusterEntry::Found(cluster) => {
                assert!(ordinal < founders);
                assert_eq!(u64::try_from(cluster.members.len()).unwrap(), founders);
            }
            ClusterEntry::Join(members) => {
                assert!(ordinal >= founders);
                assert_eq!(u64::try_from(members.len()).unwrap(), founders);
            }
            ClusterEntry::Recover => panic!("{pod} waits for a cluster that nobody creates"),
        }
    }
}

#[test]
fn objects_refer_to_each_other_correctly() {
    let set = object("StatefulSet", "tetrarch")["spec"].clone();
    let labels = &set["template"]["metadata"]["labels"];
    let port = &container()["ports"][0];
    for service in ["tetrarch-nodes", "tetrarch"] {
        let service = object("Service", service);
        assert_eq!(&service["spec"]["selector"], labels);
        assert_eq!(service["spec"]["ports"][0]["port"], port["containerPort"]);
    }
    let budget = object("PodDisruptionBudget", "tetrarch");
    assert_eq!(&budget["spec"]["selector"]["matchLabels"], labels);
    assert_eq!(&set["selector"]["matchLabels"], labels);
    let container = container();
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
        assert_eq!(container[probe]["httpGet"]["port"], port["name"]);
    }
    let volume = &set["volumeClaimTemplates"][0]["metadata"]["name"];
    assert_eq!(&container["volumeMounts"][0]["name"], volume);
    let data = settings("tetrarch-0").into_iter().find(|s| s.setting == "data-dir").unwrap();
    assert_eq!(container["volumeMounts"][0]["mountPath"], data.text);
}
