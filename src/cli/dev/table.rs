//! The table of the nodes of `dev`, with commands to try.
//!
//! Promises: the commands work as printed, in any directory. The token itself is never printed.

use std::path::Path;

use serde_json::json;

use super::super::print;
use super::DevArgs;
use super::settings::DevSettings;
use crate::cluster_grid::{data_groups, groups_led};
use tetrarch_local_cluster::{NodeProcess, SecureFiles};
use tetrarch_wire::ClusterView;

/// Prints the table, or the same as one JSON line.
pub(super) fn print(
    view: &ClusterView,
    settings: &DevSettings,
    files: &SecureFiles,
    children: &[NodeProcess],
    args: &DevArgs,
) {
    let groups = view.groups.len();
    let leads = |node: u64| view.groups.iter().filter(|g| g.leader == Some(node)).count();
    let url = |node| files.url(&settings.address(node));
    let absolute = |path| std::path::absolute(&path).unwrap_or(path);
    let secure = files.ca_file().map(absolute).zip(files.token_file().map(absolute));
    let etcd: Vec<String> =
        children.iter().filter_map(|c| Some(files.url(&args.etcd.address(c.node)?))).collect();
    if args.json {
        let nodes: Vec<_> = children
            .iter()
            .map(|c| {
                json!({"node": c.node, "url": url(c.node), "pid": c.pid, "leads": leads(c.node),
                    "log": c.log, "data_dir": c.dir})
            })
            .collect();
        let mut line = json!({"nodes": nodes, "groups": groups, "cluster": view.cluster});
        if let (Some((ca_file, token_file)), Some(fields)) = (secure, line.as_object_mut()) {
            fields.insert("ca_file".to_owned(), json!(ca_file));
            fields.insert("token_file".to_owned(), json!(token_file));
        }
        if let Some(fields) = line.as_object_mut().filter(|_| !etcd.is_empty()) {
            fields.insert("etcd".to_owned(), json!(etcd));
        }
        print::json(&line);
        return;
    }
    let mut table = comfy_table::Table::new();
    table.load_preset(comfy_table::presets::NOTHING);
    table.set_header(["node", "URL", "pid", "groups led"]);
    for child in children {
        let led = format!("{} of {}", groups_led(view, child.node), data_groups(view).count());
        table.add_row([child.node.to_string(), url(child.node), child.pid.to_string(), led]);
    }
    print::lines(table);
    if !etcd.is_empty() {
        print::lines(format!("\netcd's API serves the namespace etcd at {}", etcd.join(",")));
    }
    print::lines(advice(
        &url(1),
        secure.as_ref().map(|(ca, token)| (ca.as_path(), token.as_path())),
    ));
}

/// Returns commands for the first node, with the files that they need.
fn advice(url: &str, secure: Option<(&Path, &Path)>) -> String {
    let mut text = "\nThe cluster is ready".to_owned();
    match secure {
        None => text.push_str(". Try\n"),
        Some((ca_file, token_file)) => {
            text.push_str(", with TLS, and requires a token. Try\n  export TETRARCH_CA_FILE=");
            text.push_str(&shell_word(ca_file));
            text.push_str("\n  export TETRARCH_TOKEN_FILE=");
            text.push_str(&shell_word(token_file));
            text.push('\n');
        }
    }
    text.push_str(&format!(
        "  tetrarch kv put --endpoint {url} hello world\n  \
         tetrarch cluster status --endpoint {url}\n"
    ));
    if secure.is_some() {
        // Other users of the machine see the arguments of curl, but not the value of this one.
        text.push_str(&format!(
            "  curl --cacert \"$TETRARCH_CA_FILE\" --oauth2-bearer \"$(cat \"$TETRARCH_TOKEN_FILE\")\" \
             {url}/v1/ns/default/keys/hello\n"
        ));
    }
    text.push_str(&format!("The web UI is at {url}/ui\nCtrl-C stops it."));
    text
}

/// Returns a path as one word of a shell command.
fn shell_word(path: &Path) -> String {
    let text = path.display().to_string();
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+@:,".contains(c);
    if text.chars().all(is_plain) { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_one_word_for_a_shell() {
        for path in ["/home/a/dev-data/ca.pem", "/tmp/my data/it's $HOME/ca.pem", "/tmp/a;b*"] {
            let script = format!("printf %s {}", shell_word(Path::new(path)));
            let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout), path);
        }
    }
}
