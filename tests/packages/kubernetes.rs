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

/// The number of pods that create the cluster.
const FOUNDERS: u64 = 3;

/// Returns the settings of a pod, as the node reads them there. `offset` is that of the operator.
fn settings(pod: &str, offset: Option<&str>) -> Vec<RawSetting> {
    let defaults = container()["envFrom"][0]["configMapRef"]["name"].clone();
    let defaults = object("ConfigMap", defaults.as_str().unwrap());
    let offset = offset.or(defaults["data"]["NODE_ID_OFFSET"].as_str()).unwrap();
    let mut settings = Vec::new();
    for entry in container()["env"].as_array().unwrap() {
        let name = entry["name"].as_str().unwrap();
        if name == "POD_NAME" {
            assert_eq!(entry["valueFrom"]["fieldRef"]["fieldPath"], "metadata.name");
            continue;
        }
        let setting = SETTINGS.iter().find(|setting| variable(setting) == name);
        let setting = setting.unwrap_or_else(|| panic!("{name} is no setting"));
        let is_zone = entry["valueFrom"]["fieldRef"]["fieldPath"]
            == "metadata.labels['topology.kubernetes.io/zone']";
        let text = if is_zone { "eu-central-1a" } else { entry["value"].as_str().unwrap() };
        let text = text.replace("$(POD_NAME)", pod);
        settings.push(RawSetting {
            setting: (*setting).to_owned(),
            text: text.replace("$(NODE_ID_OFFSET)", offset),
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
    for ordinal in 0..FOUNDERS + 2 {
        let pod = format!("tetrarch-{ordinal}");
        let machine = Machine { data_home: Err("none".into()), host_name: Some(pod.clone()) };
        let config = resolve(&settings(&pod, None), None, machine).unwrap();
        assert_eq!(config.node.0, ordinal + 1);
        assert_eq!(config.advertise, Some(format!("{pod}.{nodes}:7101")));
        assert_eq!(config.listen.to_string(), "[::]:7101");
        assert_eq!(config.zone, "eu-central-1a");
        assert!(
            config.etcd.listeners.is_empty(),
            "the operator decides whether etcd's API is served"
        );
        match config.entry {
            ClusterEntry::Found(cluster) => {
                assert!(ordinal < FOUNDERS);
                assert_eq!(u64::try_from(cluster.members.len()).unwrap(), FOUNDERS);
            }
            ClusterEntry::Join(members) => {
                assert!(ordinal >= FOUNDERS);
                assert_eq!(u64::try_from(members.len()).unwrap(), FOUNDERS);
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
    let etcd = object("Service", "tetrarch-etcd")["spec"].clone();
    assert_eq!((&etcd["selector"], etcd.get("type")), (labels, None));
    assert_eq!(etcd["ports"][0]["port"], container()["ports"][1]["containerPort"]);
    let budget = object("PodDisruptionBudget", "tetrarch");
    assert_eq!(&budget["spec"]["selector"]["matchLabels"], labels);
    assert_eq!(&set["selector"]["matchLabels"], labels);
    let container = container();
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
        assert_eq!(container[probe]["httpGet"]["port"], port["name"]);
    }
    let volume = &set["volumeClaimTemplates"][0]["metadata"]["name"];
    assert_eq!(&container["volumeMounts"][0]["name"], volume);
    let data = settings("tetrarch-0", None).into_iter().find(|s| s.setting == "data-dir").unwrap();
    assert_eq!(container["volumeMounts"][0]["mountPath"], data.text);
}

#[test]
fn applying_again_resets_neither_size_nor_ids() {
    assert_eq!(object("StatefulSet", "tetrarch")["spec"].get("replicas"), None);
    let sources = container()["envFrom"].clone();
    let last = &sources.as_array().unwrap().last().unwrap()["configMapRef"];
    assert_eq!(last["optional"], true);
    let name = last["name"].as_str().unwrap();
    let documents = serde_yaml_ng::Deserializer::from_str(MANIFEST);
    let mut objects = documents.map(|document| Value::deserialize(document).unwrap());
    assert!(objects.all(|object| object["metadata"]["name"] != name));
    let page = include_str!("../../docs/guides/kubernetes.md");
    assert!(page.contains(&format!("configmap {name} --from-literal=NODE_ID_OFFSET=100 ")));
}

#[test]
fn founding_pod_with_an_offset_joins_under_a_new_id() {
    let machine = Machine { data_home: Err("none".into()), host_name: Some("tetrarch-1".into()) };
    let config = resolve(&settings("tetrarch-1", Some("100")), None, machine).unwrap();
    assert_eq!(config.node.0, 102);
    assert!(matches!(config.entry, ClusterEntry::Join(_)), "{:?}", config.entry);
}

#[test]
fn pod_has_a_temporary_directory_and_private_secrets() {
    let pod = object("StatefulSet", "tetrarch")["spec"]["template"]["spec"].clone();
    let find = |list: &Value, field: &str, value: &Value| {
        list.as_array().unwrap().iter().find(|item| item[field] == *value).unwrap().clone()
    };
    let volume_at = |path: &str| {
        let mount = find(&container()["volumeMounts"], "mountPath", &path.into());
        find(&pod["volumes"], "name", &mount["name"])
    };
    assert!(volume_at("/tmp")["emptyDir"].is_object());
    let secret = volume_at("/etc/tetrarch")["secret"].clone();
    assert_eq!(secret["defaultMode"], 0o440);
    assert_eq!(secret["optional"], true);
    // The files belong to root, so the node reads them by their group.
    assert_eq!(pod["securityContext"]["fsGroup"], 7101);
}
