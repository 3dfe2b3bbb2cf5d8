//! The objects that the Helm chart renders, alone and as a dependency of another chart.
//!
//! The tests need `helm`. `pods.py` and `helm.py` run the objects.

use std::fs;

use serde::Deserialize;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::command::tool;

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/packaging/chart");
const HASH: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

/// The objects of the release `app`.
struct Release(Vec<Value>);

impl Release {
    /// Renders a chart, or returns Helm's error.
    fn render(chart: &str, values: &Value) -> Result<Self, String> {
        let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
        let file = dir.path().join("values.json").display().to_string();
        fs::write(&file, values.to_string()).unwrap();
        let text = tool("helm", &["template", "app", chart, "--values", &file])?;
        let documents = yaml_serde::Deserializer::from_str(&text);
        Ok(Self(documents.map(|document| Value::deserialize(document).unwrap()).collect()))
    }

    /// Renders Tetrarch's chart with an image and these values.
    fn of(mut values: Value) -> Result<Self, String> {
        values["image"]["repository"] = "tetrarch".into();
        Self::render(CHART, &values)
    }

    fn object(&self, kind: &str) -> &Value {
        let found = self.0.iter().find(|object| object["kind"] == kind);
        found.unwrap_or_else(|| panic!("there is no {kind}"))
    }

    /// Returns the template of the pods of the StatefulSet or the Job.
    fn pod(&self, kind: &str) -> &Value {
        &self.object(kind)["spec"]["template"]
    }

    fn names(&self, kind: &str) -> Vec<&str> {
        let objects = self.0.iter().filter(|object| object["kind"] == kind);
        let mut names: Vec<&str> =
            objects.map(|object| object["metadata"]["name"].as_str().unwrap()).collect();
        names.sort_unstable();
        names
    }
}

/// Returns the value of a variable of a pod.
fn variable<'a>(pod: &'a Value, name: &str) -> Option<&'a str> {
    let variables = pod["spec"]["containers"][0]["env"].as_array().unwrap();
    variables.iter().find(|variable| variable["name"] == name)?["value"].as_str()
}

fn last(list: &Value) -> &Value {
    list.as_array().unwrap().last().unwrap()
}

#[test]
#[ignore = "needs helm"]
fn chart_works_as_a_dependency() {
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let parent = dir.path().display().to_string();
    let dependencies = ["plain", "orders", "carts", "unused"].map(|alias| {
        json!({"name": "tetrarch", "version": "*", "alias": alias, "condition": format!("{alias}.enabled")})
    });
    let chart = json!({"apiVersion": "v2", "name": "parent", "version": "1.0.0", "dependencies": dependencies});
    fs::write(dir.path().join("Chart.yaml"), chart.to_string()).unwrap();
    fs::create_dir(dir.path().join("charts")).unwrap();
    tool("cp", &["-r", CHART, &format!("{parent}/charts/tetrarch")]).unwrap();

    let (image, on) = (json!({"repository": "tetrarch"}), json!({"enabled": true}));
    let values = json!({
        "global": {"domain": "example"},
        "plain": {"image": image},
        "orders": {"image": image, "enabled": true, "nameOverride": "orders"},
        "carts": {"image": image, "fullnameOverride": "carts", "monitoring": on, "networkPolicy": on},
        "unused": {"enabled": false},
    });
    let release = Release::render(&parent, &values).unwrap();
    // A dependency without a name of its own keeps the name, and so the volumes, that it had.
    assert_eq!(release.names("StatefulSet"), ["app", "app-orders", "carts"]);

    let on_its_own = json!({"fullnameOverride": "carts", "monitoring": on, "networkPolicy": on});
    for object in Release::of(on_its_own).unwrap().0 {
        let text = object.to_string().replace("\"app\":", "");
        assert!(!text.contains("\"app\"") && !text.contains("app-"), "the release's name: {text}");
    }
}

#[test]
#[ignore = "needs helm"]
fn rendering_without_a_cluster_invents_no_secret() {
    let release = Release::of(json!({})).unwrap();
    assert_eq!(release.names("Secret"), [""; 0]);
    assert_eq!(release.0, Release::of(json!({})).unwrap().0);
    let named = Release::of(json!({"clusterSecretName": "mine"})).unwrap();
    for kind in ["StatefulSet", "Job"] {
        let secret = &release.pod(kind)["spec"]["volumes"][1]["secret"];
        assert_eq!(*secret, json!({"secretName": "app-cluster-secret", "defaultMode": 0o440}));
        assert_eq!(named.pod(kind)["spec"]["volumes"][1]["secret"]["secretName"], "mine");
    }
}

#[test]
#[ignore = "needs helm"]
fn certificates_have_the_names_of_all_services() {
    let values = json!({"zones": {"regions": ["eu"]}, "settings": {"host-names": "kv.example"}});
    let release = Release::of(values).unwrap();
    let names = variable(release.pod("StatefulSet"), "TETRARCH_HOST_NAMES").unwrap();
    let names: Vec<&str> = names.split(',').collect();
    assert!(names.contains(&"kv.example"));
    for service in ["app", "app-etcd", "app-eu", "$(POD_NAME).app-nodes"] {
        assert!(names.contains(&service), "{names:?}");
        assert!(names.contains(&format!("{service}.$(POD_NAMESPACE).svc").as_str()), "{names:?}");
    }
}

#[test]
#[ignore = "needs helm"]
fn only_insecure_gives_an_open_cluster() {
    let keys = json!({"tls": {"enabled": true}, "tokens": {"enabled": true}});
    for values in [json!({}), keys] {
        let release = Release::of(values).unwrap();
        assert_eq!(variable(release.pod("StatefulSet"), "TETRARCH_INSECURE"), None);
    }
    let open = Release::of(json!({"insecure": true})).unwrap();
    assert_eq!(variable(open.pod("StatefulSet"), "TETRARCH_INSECURE"), Some("true"));
    assert_eq!(variable(open.pod("StatefulSet"), "TETRARCH_CLUSTER_SECRET_FILE"), None);
}

#[test]
#[ignore = "needs helm"]
fn values_reach_the_pods() {
    let values = json!({
        "podAnnotations": {"sidecar.istio.io/inject": "false"},
        "podLabels": {"team": "a"},
        "priorityClassName": "high",
        "serviceAccountName": "backups",
        "dnsConfig": {"options": [{"name": "ndots", "value": "2"}]},
        "podSecurityContext": {"runAsUser": 1_000_680_000},
        "securityContext": {"readOnlyRootFilesystem": false},
        "affinity": {"nodeAffinity": {}},
        "topologySpreadConstraints": [{"topologyKey": "rack"}],
        "extraEnv": [{"name": "SSL_CERT_FILE", "value": "/ca/ca.pem"}],
        "extraEnvFrom": [{"secretRef": {"name": "more"}}],
        "extraVolumes": [{"name": "ca", "configMap": {"name": "ca"}}],
        "extraVolumeMounts": [{"name": "ca", "mountPath": "/ca"}],
    });
    let release = Release::of(values.clone()).unwrap();
    for kind in ["StatefulSet", "Job"] {
        let pod = release.pod(kind);
        assert_eq!(pod["metadata"]["annotations"], values["podAnnotations"]);
        assert_eq!(pod["metadata"]["labels"]["team"], "a");
        for field in ["priorityClassName", "serviceAccountName", "dnsConfig"] {
            assert_eq!(pod["spec"][field], values[field]);
        }
        assert_eq!(pod["spec"]["securityContext"]["runAsUser"], 1_000_680_000);
        assert_eq!(pod["spec"]["securityContext"]["fsGroup"], 7101);
        let security = &pod["spec"]["containers"][0]["securityContext"];
        assert_eq!(security["readOnlyRootFilesystem"], false);
        assert_eq!(security["allowPrivilegeEscalation"], false);
    }
    let pod = &release.pod("StatefulSet")["spec"];
    let container = &pod["containers"][0];
    assert_eq!(last(&pod["volumes"]), &values["extraVolumes"][0]);
    assert_eq!(last(&container["volumeMounts"]), &values["extraVolumeMounts"][0]);
    assert_eq!(last(&container["env"]), &values["extraEnv"][0]);
    assert_eq!(last(&container["envFrom"]), &values["extraEnvFrom"][0]);
    assert_eq!(pod["topologySpreadConstraints"], values["topologySpreadConstraints"]);
    assert!(pod["affinity"]["nodeAffinity"].is_object());
    assert!(pod["affinity"]["podAntiAffinity"].is_object());

    let release = Release::of(json!({"platformAssignsIds": true})).unwrap();
    for kind in ["StatefulSet", "Job"] {
        let security = &release.pod(kind)["spec"]["securityContext"];
        assert_eq!(security["runAsNonRoot"], true);
        for field in ["runAsUser", "runAsGroup", "fsGroup"] {
            assert_eq!(security.get(field), None);
        }
    }
}

#[test]
#[ignore = "needs helm"]
fn regions_give_zones_an_even_spread_and_services() {
    let release = Release::of(json!({"nodes": 6, "zones": {"regions": ["eu", "us"]}})).unwrap();
    assert_eq!(release.names("Service"), ["app", "app-etcd", "app-eu", "app-nodes", "app-us"]);
    let service = release.0.iter().find(|object| object["metadata"]["name"] == "app-eu").unwrap();
    assert_eq!(service["spec"]["selector"]["topology.kubernetes.io/region"], "eu");
    assert_eq!(service["spec"]["publishNotReadyAddresses"], true);
    let pod = &release.pod("StatefulSet")["spec"];
    assert_eq!(pod["topologySpreadConstraints"][0]["topologyKey"], "topology.kubernetes.io/region");
    // A variable can use only those before it.
    let variables = pod["containers"][0]["env"].as_array().unwrap();
    let names: Vec<&Value> = variables.iter().map(|variable| &variable["name"]).collect();
    assert_eq!(names[1..5], ["CONFIGURED_ZONE", "POD_ZONE", "POD_REGION", "TETRARCH_ZONE"]);
    assert_eq!(variables[4]["value"], "$(POD_REGION)/$(POD_ZONE)");
    let both = Release::of(json!({"zones": {"regions": ["eu"], "name": "north"}}));
    assert!(both.err().unwrap().contains("zones.name puts all pods"));
}

#[test]
#[ignore = "needs helm"]
fn network_policy_admits_nodes_hook_and_clients() {
    assert!(Release::of(json!({})).unwrap().names("NetworkPolicy").is_empty());
    let release = Release::of(json!({"networkPolicy": {"enabled": true}})).unwrap();
    let rules = &release.object("NetworkPolicy")["spec"]["ingress"];
    let own_pods = ["StatefulSet", "Job"].map(
        |kind| json!({"podSelector": {"matchLabels": release.pod(kind)["metadata"]["labels"]}}),
    );
    assert_eq!(rules[0]["from"], json!(own_pods));
    assert_eq!(rules[1]["from"], json!([{"podSelector": {}}]));

    let clients = json!([{"namespaceSelector": {"matchLabels": {"team": "a"}}}]);
    let release =
        Release::of(json!({"networkPolicy": {"enabled": true, "clients": clients}})).unwrap();
    assert_eq!(release.object("NetworkPolicy")["spec"]["ingress"][1]["from"], clients);
}

#[test]
#[ignore = "needs helm"]
fn metrics_keep_their_label_namespace() {
    let release = Release::of(json!({"monitoring": {"enabled": true}})).unwrap();
    assert_eq!(release.object("PodMonitor")["spec"]["podMetricsEndpoints"][0]["honorLabels"], true);
}

#[test]
#[ignore = "needs helm"]
fn values_that_cannot_work_are_refused() {
    for (values, reason) in [
        (json!({"tokens": {"adminSha256": HASH}}), "needs tokens.enabled"),
        (json!({"tokens": {"enabled": true}}), "need tls.enabled"),
        (json!({"tokens": {"adminSha256": "the token itself"}}), "adminSha256"),
        (json!({"tls": {"enabled": true}}), "set tokens.enabled=true, or set insecure=true"),
        (json!({"settings": {"tls": "optional"}}), "settings.tls=required, or insecure=true"),
        (json!({"settings": {"insecure": true}}), "or settings.insecure=false"),
        (json!({"settings": {"cluster-secret-file": "/mine"}}), "set clusterSecretName"),
        (json!({"podLabels": {"app": "other"}}), "remove podLabels.app"),
        (json!({"nameOverride": "Orders"}), "set fullnameOverride"),
    ] {
        let error = Release::of(values).err().expect(reason);
        assert!(error.contains(reason), "{error}");
    }
}
