//! The manifest for Kubernetes: its objects fit each other, and its variables are settings that give
//! each pod the right node.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;
use tetrarch::config::{ClusterEntry, Machine, RawSetting, SETTINGS, Source, resolve, variable};

const MANIFEST: &str = include_str!("../../src/packaging/kubernetes.yaml");

/// Returns the object of this kind and name.
fn object(kind: &str, name: &str) -> Value {
    let documents = yaml_serde::Deserializer::from_str(MANIFEST);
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

/// Returns the arguments of the job that recovers a cluster. Each path among them is a mounted claim.
pub(crate) fn recover_args() -> Vec<String> {
    let documents = yaml_serde::Deserializer::from_str(include_str!(
        "../../src/packaging/kubernetes-recover.yaml"
    ));
    let mut claims: Vec<_> = documents.map(|it| Value::deserialize(it).unwrap()).collect();
    let pod = claims.pop().unwrap()["spec"]["template"]["spec"].take();
    let (job, mounts) = (&pod["containers"][0], &pod["containers"][0]["volumeMounts"]);
    assert_eq!(job["image"], container()["image"]);
    let args: Vec<String> = serde_json::from_value(job["args"].clone()).unwrap();
    for (at, path) in args.iter().filter(|arg| arg.starts_with('/')).enumerate() {
        assert_eq!(mounts[at]["mountPath"], *path);
        assert_eq!(mounts[at]["name"], pod["volumes"][at]["name"]);
        assert_eq!(
            pod["volumes"][at]["persistentVolumeClaim"]["claimName"],
            claims[at]["metadata"]["name"]
        );
    }
    args
}

/// The number of pods that create the cluster.
const FOUNDERS: u64 = 3;

/// The variables for `kubectl exec`, which are no settings.
const CLIENT_VARIABLES: [&str; 2] = ["TETRARCH_ENDPOINTS", "TETRARCH_SECRET_FILE"];

/// Replaces each `$(NAME)` of a defined variable, as Kubernetes does.
fn expand(text: &Value, variables: &BTreeMap<String, String>) -> String {
    let replace =
        |text: String, (name, value): (_, &String)| text.replace(&format!("$({name})"), value);
    variables.iter().fold(text.as_str().unwrap().to_owned(), replace)
}

/// Returns the settings of a pod with a zone label, and with the operator's ConfigMap entries.
fn settings(pod: &str, label: &str, configured: &[(&str, &str)]) -> Vec<RawSetting> {
    let container = container();
    let defaults = container["envFrom"][0]["configMapRef"]["name"].as_str().unwrap();
    let mut variables: BTreeMap<String, String> =
        serde_json::from_value(object("ConfigMap", defaults)["data"].take()).unwrap();
    variables.extend(configured.iter().map(|&(name, value)| (name.into(), value.into())));
    for entry in container["env"].as_array().unwrap() {
        let value = match entry["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
            Some("metadata.name") => pod.to_owned(),
            Some("metadata.namespace") => "shop".to_owned(),
            Some("metadata.labels['topology.kubernetes.io/zone']") => label.to_owned(),
            _ => expand(&entry["value"], &variables),
        };
        variables.insert(entry["name"].as_str().unwrap().to_owned(), value);
    }
    let raw = |name: &str, text: &str, source| {
        let setting = SETTINGS.iter().find(|it| variable(it) == name || format!("--{it}") == name);
        let setting = setting.unwrap_or_else(|| panic!("{name} is no setting"));
        RawSetting { setting: (*setting).to_owned(), text: text.to_owned(), source }
    };
    let (command, flags) = container["args"].as_array().unwrap().split_first().unwrap();
    assert_eq!(command, "serve");
    let flags = flags.iter().map(|flag| {
        let flag = expand(flag, &variables);
        let (name, text) = flag.split_once('=').unwrap();
        raw(name, text, Source::Flag)
    });
    let ours = variables.iter().filter(|(name, _)| {
        name.starts_with("TETRARCH_") && !CLIENT_VARIABLES.contains(&name.as_str())
    });
    ours.map(|(name, text)| raw(name, text, Source::Environment)).chain(flags).collect()
}

#[test]
fn configured_zone_takes_precedence_over_the_label() {
    let zone = |label, configured: &[_]| {
        let machine =
            Machine { data_home: Err("none".into()), host_name: Some("tetrarch-0".into()) };
        resolve(&settings("tetrarch-0", label, configured), None, machine).unwrap().zone
    };
    for label in ["", "eu-central-1a"] {
        assert_eq!(zone(label, &[]), label);
        assert_eq!(zone(label, &[("TETRARCH_ZONE", "north")]), "north");
    }
}

#[test]
fn first_pods_found_the_cluster_and_others_join() {
    let set = object("StatefulSet", "tetrarch")["spec"].clone();
    let nodes = set["serviceName"].as_str().unwrap().to_owned();
    assert_eq!(object("Service", &nodes)["spec"]["publishNotReadyAddresses"], true);
    for ordinal in 0..FOUNDERS + 2 {
        let pod = format!("tetrarch-{ordinal}");
        let machine = Machine { data_home: Err("none".into()), host_name: Some(pod.clone()) };
        let config = resolve(&settings(&pod, "", &[]), None, machine).unwrap();
        assert_eq!(config.node.0, ordinal + 1);
        assert_eq!(config.advertise, Some(format!("{pod}.{nodes}:7101")));
        assert_eq!(config.listen.to_string(), "[::]:7101");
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
    let data =
        settings("tetrarch-0", "", &[]).into_iter().find(|s| s.setting == "data-dir").unwrap();
    assert_eq!(container["volumeMounts"][0]["mountPath"], data.text);
}

#[test]
fn applying_again_resets_neither_size_nor_ids() {
    assert_eq!(object("StatefulSet", "tetrarch")["spec"].get("replicas"), None);
    let sources = container()["envFrom"].clone();
    let last = &sources.as_array().unwrap().last().unwrap()["configMapRef"];
    assert_eq!(last["optional"], true);
    let name = last["name"].as_str().unwrap();
    let documents = yaml_serde::Deserializer::from_str(MANIFEST);
    let mut objects = documents.map(|document| Value::deserialize(document).unwrap());
    assert!(objects.all(|object| object["metadata"]["name"] != name));
    let page = include_str!("../../docs/guides/kubernetes.md");
    assert!(page.contains(&format!("configmap {name} --from-literal=NODE_ID_OFFSET=")));
}

#[test]
fn founding_pod_with_an_offset_joins_under_a_new_id() {
    let machine = Machine { data_home: Err("none".into()), host_name: Some("tetrarch-1".into()) };
    let config =
        resolve(&settings("tetrarch-1", "", &[("NODE_ID_OFFSET", "100")]), None, machine).unwrap();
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
    let cluster_secret = volume_at("/etc/tetrarch-cluster")["secret"].clone();
    assert_eq!(cluster_secret["defaultMode"], 0o440);
    assert_eq!(cluster_secret.get("optional"), None);
    // The files belong to root, so the node reads them by their group.
    assert_eq!(pod["securityContext"]["fsGroup"], 7101);
}
