//! What `tetrarch backup restore` says about its result: from when each namespace is.

use serde_json::{Value, json};

use crate::backup::Contents;
use tetrarch_backup::{Choice, Counts, NamespaceSource, Restored, time_text};

/// Returns the result as JSON.
pub(super) fn json(choice: &Choice, restored: &Restored) -> Value {
    let source = |source: &NamespaceSource| {
        json!({
            "namespace": source.name, "target": source.target, "backup": source.backup,
            "from": source.from_ms.map(time_text), "until": time_text(source.until_ms),
            "one_moment": source.is_one_moment,
        })
    };
    let sources: Vec<Value> = choice.namespaces.iter().map(source).collect();
    json!({
        "id": choice.lead().id, "moment": choice.moment_ms.map(time_text), "restored": restored.counts,
        "continued": restored.continued, "clients_kept_out": true,
        "cluster": choice.lead().cluster, "sources": sources,
        "one_moment": choice.is_one_moment(), "warnings": choice.warnings,
        "missing_homes": choice.left_out,
        "contents": Contents::of_restore(&choice.parts(), restored.counts.keys),
    })
}

/// Returns the result as lines of text.
pub(super) fn text(choice: &Choice, restored: &Restored) -> String {
    let sources = &choice.namespaces;
    // One time or one backup is named only if it is true of all namespaces.
    let state = match sources.first() {
        Some(first) if choice.is_one_moment() && sources.iter().all(|one| one.is_one_moment) => {
            format!(" as of {}", time_text(first.until_ms))
        }
        Some(first) if sources.iter().all(|one| one.backup == first.backup) => {
            format!(" from the backup {}", first.backup)
        }
        _ => String::new(),
    };
    let Counts { namespaces, keys, changes, .. } = restored.counts;
    let contents = Contents::of_restore(&choice.parts(), keys);
    let mut lines =
        vec![format!("{namespaces} namespaces restored{state}: {contents}, {changes} changes")];
    lines.extend(sources.iter().map(line));
    if sources.iter().any(|source| !source.is_eventual) {
        lines.push(consistency(choice));
    }
    if !restored.continued.is_empty() {
        lines
            .push(format!("an interrupted restore was resumed: {}", restored.continued.join(", ")));
    }
    lines.join("\n")
}

/// Says whether the linearizable namespaces are a consistent snapshot, or else which are not part of it, and why.
fn consistency(choice: &Choice) -> String {
    let outside = choice.outside_snapshot();
    if choice.is_one_moment() {
        return "the linearizable namespaces are a consistent snapshot".to_owned();
    }
    if outside.is_empty() {
        return "each home is a consistent snapshot, and so are the other linearizable namespaces together"
            .to_owned();
    }
    let mut lines = vec!["the linearizable namespaces are not a consistent snapshot:".to_owned()];
    lines.extend(outside.iter().map(|(source, reason)| format!("  {} {reason}", source.target)));
    lines.join("\n")
}

fn line(source: &NamespaceSource) -> String {
    let NamespaceSource { name, target, backup, .. } = source;
    let name = if name == target { name.clone() } else { format!("{name} as {target}") };
    let until = time_text(source.until_ms);
    let time = match source.from_ms {
        _ if source.is_one_moment => format!("as of {until}"),
        Some(from_ms) => format!("as read between {} and {until}", time_text(from_ms)),
        None => format!("as read before {until}"),
    };
    format!("  {name}: {time}, from the backup {backup}")
}
