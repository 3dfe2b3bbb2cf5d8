//! Searches the logs of the nodes for errors.
//!
//! Why it exists: a node that panicked or violated one of its own invariants has failed, even if no
//! client noticed. Promises: it checks every line; exceptions are listed by their text, with the
//! reason. A log that cannot be read is `unknown`.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

use serde_json::json;

use crate::checker::verdict::{Anomaly, Verdict};

/// The maximum number of anomalies in the verdict.
const SHOWN: usize = 12;
/// The maximum length of a line in the verdict.
const LINE_SHOWN: usize = 400;

/// What a node logs when it ends a transaction in place of its coordinator.
const RESOLVED: &str = "ended a transaction that its coordinator has left";

/// Texts that no log may contain, with the kind of their anomaly. All are in lower case; the first
/// match determines the kind.
const BAD: &[(&str, &str)] = &[
    ("panicked at", "panic"),
    ("ended by a panic", "panic"),
    ("has panicked", "panic"),
    ("assertion", "assertion"),
    ("invariant", "assertion"),
    ("addresssanitizer", "memory"),
    ("segmentation fault", "memory"),
    ("stack overflow", "memory"),
    ("memory allocation of", "memory"),
    ("corrupt", "corruption"),
    ("checksum", "corruption"),
    // A split or merge has found its copy incomplete. It begins anew, so no client notices.
    ("keys, bytes and revision of namespace", "wrong-copy"),
    ("\"level\":\"error\"", "error"),
];

/// Lines that are allowed despite such a text: a line must contain all texts of an entry, in lower
/// case. Panics are never allowed.
const ALLOWED: &[(&[&str], &str)] = &[
    (
        &["openraft::raft::api::management", "has to forward request to"],
        "Raft's message about a membership change at a node that has just lost the leadership; the \
         next leader is asked",
    ),
    (
        &["openraft::", "raft stopped"],
        "Raft's message about a request to a group that has ended normally: a node that stops as planned \
         waits only a second for requests without a quorum",
    ),
    (
        &["openraft::", "failed to receive from raftcore"],
        "Raft's message about a request that waited when its group ended normally",
    ),
    (
        &["openraft::core::heartbeat", "failed to send", "to raftcore"],
        "Raft's message about a heartbeat that was answered when its group had ended normally",
    ),
    (
        &["openraft::", "the node stops"],
        "Raft's message about a request whose connection was closed by a planned stop",
    ),
    (
        &["openraft::core::sm::worker", "the state is closed"],
        "Raft's message about an entry that it applied too late for a planned stop; the state refuses it \
         whole, and the next start applies it from the log",
    ),
    (
        &["openraft::core::raft_core", "the state machine worker stopped"],
        "Raft's message after a failure of the state machine, whose own line is judged",
    ),
    (
        &["did not stop in time"],
        "a node that should stop while its disk or its peers hang is ended after its time limit",
    ),
    (
        &["request failed"],
        "a 500 while the disk fails or the node stops; its outcome is judged in the history",
    ),
    (
        &["torn"],
        "the end of a log after a power cut: cut off on purpose when the node starts again",
    ),
    (
        &["the disk is in trouble", "no write to the log has finished"],
        "a busy machine stalls the disk for a second; the node reports that, and goes on when it ends",
    ),
];

/// As [`ALLOWED`], but only in runs that fill disks, make them fail, or damage their files.
const ALLOWED_WITH_DISK_FAULTS: &[(&[&str], &str)] = &[
    (
        &["no room for the next log segment"],
        "the disk was full on purpose; the node refuses writes and goes on",
    ),
    (
        &["the disk is in trouble", "the disk is full"],
        "the disk was full on purpose; the node transfers its groups and goes on",
    ),
    (
        &["cannot trim an eventual log", "make room"],
        "the disk was full on purpose; the node keeps the log and tries again",
    ),
    (
        &["the log is poisoned"],
        "the disk failed on purpose; the node must stop rather than acknowledge what is not on it",
    ),
    (
        &["openraft::", "cannot sync log segment"],
        "Raft's message about the same failed sync, which it receives before the node ends",
    ),
    (&["openraft::", "cannot write log segment"], "Raft's message about the same failed write"),
    (
        &["openraft::", "input/output error"],
        "Raft's message about any file on a disk that fails on purpose; the node stops",
    ),
    (
        &["openraft::", "the disk is full"],
        "Raft's message about a log that a full disk has stopped",
    ),
    (
        &["cannot read the events and graphs of the web ui"],
        "sled's files of the timeline after a power cut; they hold no data of clients",
    ),
    (
        &["sled::", "storagefull"],
        "the working index on a full disk; the node stops, and makes it anew when it starts",
    ),
    (
        &["sled::", "input/output error"],
        "the working index on a disk that fails on purpose; the node stops, and makes it anew",
    ),
    (
        &["the group has stopped"],
        "what follows from a poisoned log; the replica takes part in nothing any more",
    ),
    (&["the node stops"], "what follows from a poisoned log: the node ends itself"),
];

/// What a node prints when it refuses to open a file that was damaged on purpose, or does without it;
/// allowed only then.
const NOTICES_DAMAGE: &[&[&str]] = &[
    &["error: ", ": corrupt at offset "],
    &["the checkpoint is damaged: the replica will be rebuilt"],
    &["a history file cannot be read"],
];

/// What a node prints before it removes history files from a full disk without a new manifest.
const REMOVES_HISTORY: &str = "the disk has no room for a manifest";
/// What it prints when it has written that manifest after all.
const WRITES_MANIFEST: &str = "the manifest that had no room is written";
/// What its starts between the two may print about the same group.
const MISSES_HISTORY: &[&str] = &["a history file cannot be read", "the file is missing"];

/// Searches the logs of the nodes. `faults` has the names of the run's faults, which allow further lines.
pub fn search(files: &[(u32, PathBuf)], faults: &[String]) -> Verdict {
    let has = |kind: &str| faults.iter().any(|name| name.starts_with(kind));
    let (damaged, disks_fail) = (has("files"), has("disk") || has("power") || has("files"));
    let mut found = Found { damaged, disks_fail, ..Found::default() };
    for (node, path) in files {
        if let Err(error) = found.read(*node, path) {
            found.unread.push(format!("node {node}: {error}"));
        }
    }
    found.verdict(files.len())
}

#[derive(Debug, Default)]
struct Found {
    damaged: bool,
    disks_fail: bool,
    /// The nodes that have removed history files without a new manifest, and the directories of these.
    removed_history: BTreeSet<(u32, String)>,
    lines: u64,
    allowed: u64,
    bad: u64,
    anomalies: Vec<Anomaly>,
    unread: Vec<String>,
}

impl Found {
    fn read(&mut self, node: u32, path: &Path) -> std::io::Result<()> {
        #[allow(clippy::disallowed_methods, reason = "the logs are real files of other processes")]
        let mut reader = BufReader::new(std::fs::File::open(path)?);
        let mut line = Vec::new();
        let mut number = 0_u64;
        while reader.read_until(b'\n', &mut line)? > 0 {
            number += 1;
            self.line(node, number, String::from_utf8_lossy(&line).trim_end());
            line.clear();
        }
        Ok(())
    }

    fn line(&mut self, node: u32, number: u64, line: &str) {
        self.lines += 1;
        let removes = self.disks_fail && line.contains(REMOVES_HISTORY);
        if (removes || line.contains(WRITES_MANIFEST))
            && let Some((_, rest)) = plain(line).split_once(" group=")
        {
            let group: String = rest.chars().take_while(char::is_ascii_digit).collect();
            let place = (node, format!("checkpoints/g{group}/"));
            if removes {
                self.removed_history.insert(place);
            } else {
                self.removed_history.remove(&place);
            }
        }
        let Some(kind) = judge(line, self.disks_fail) else { return };
        let has_all = |texts: &&[&str]| texts.iter().all(|text| line.contains(text));
        let refuses = self.damaged && NOTICES_DAMAGE.iter().any(has_all);
        let is_removed = |(at, dir): &(u32, String)| *at == node && line.contains(dir);
        let misses = has_all(&MISSES_HISTORY) && self.removed_history.iter().any(is_removed);
        let is_expected = refuses || misses;
        let Some(kind) = kind.filter(|kind| *kind == "panic" || !is_expected) else {
            self.allowed += 1;
            return;
        };
        self.bad += 1;
        // A panic or a violated invariant takes the place of a line that merely reports an error.
        if self.anomalies.len() == SHOWN
            && kind != "error"
            && let Some(last) = self.anomalies.iter().rposition(|it| it.kind == "log-error")
        {
            self.anomalies.remove(last);
        }
        if self.anomalies.len() < SHOWN {
            let shown: String = line.chars().take(LINE_SHOWN).collect();
            self.anomalies.push(Anomaly {
                kind: format!("log-{kind}"),
                words: format!("node {node}, line {number}: {shown}"),
                events: Vec::new(),
            });
        }
    }

    fn verdict(self, files: usize) -> Verdict {
        let figures = json!({
            "files": files,
            "lines": self.lines,
            "bad": self.bad,
            "allowed": self.allowed,
            "unread": self.unread,
        });
        let verdict = if !self.anomalies.is_empty() {
            Verdict::invalid("logs", format!("{} lines show errors", self.bad), self.anomalies)
        } else if !self.unread.is_empty() {
            Verdict::unknown("logs", format!("not readable: {}", self.unread.join(", ")))
        } else if files == 0 {
            Verdict::unknown("logs", "there are no logs here")
        } else {
            Verdict::valid("logs", format!("no errors in {} lines", self.lines))
        };
        verdict.with_figures(figures)
    }
}

/// Classifies a line: `None` without an error, `Some(None)` for an allowed one, otherwise its kind.
/// Coloured levels are recognised too.
fn judge(line: &str, disks_fail: bool) -> Option<Option<&'static str>> {
    let line = plain(line);
    // The level is the word after the time; anywhere else, `error` is part of the message.
    let is_error = line.split_whitespace().take(2).any(|word| word == "ERROR");
    let line = line.to_lowercase();
    let found = BAD.iter().find(|(text, _)| line.contains(text)).map(|(_, kind)| kind);
    let kind = found.or(is_error.then_some(&"error"))?;
    let mut exceptions =
        ALLOWED.iter().chain(ALLOWED_WITH_DISK_FAULTS.iter().filter(|_| disks_fail));
    let allowed = *kind != "panic"
        && exceptions.any(|(texts, _)| texts.iter().all(|text| line.contains(text)));
    Some((!allowed).then_some(*kind))
}

/// Returns the line without colour codes.
fn plain(line: &str) -> String {
    let mut text = String::with_capacity(line.len());
    let mut escaped = false;
    for letter in line.chars() {
        match letter {
            '\u{1b}' => escaped = true,
            letter if escaped => escaped = !letter.is_ascii_alphabetic(),
            letter => text.push(letter),
        }
    }
    text
}

/// Returns the number of transactions that nodes have ended in place of their coordinators.
pub fn resolved_transactions(files: &[(u32, PathBuf)]) -> u64 {
    let files = files.iter().filter_map(|(_, path)| std::fs::File::open(path).ok());
    let lines = files.flat_map(|file| BufReader::new(file).split(b'\n').map_while(Result::ok));
    lines.filter(|line| String::from_utf8_lossy(line).contains(RESOLVED)).count() as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::verdict::Validity;

    fn of(text: &str) -> Verdict {
        under("disk:full", text)
    }

    fn under(fault: &str, text: &str) -> Verdict {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("1.log");
        std::fs::write(&path, text).unwrap();
        search(&[(1, path)], &[fault.to_owned()])
    }

    #[test]
    fn log_without_errors_is_valid() {
        let verdict =
            of("2026-11-21T15:00:00Z  INFO ready\n2026-11-21T15:00:01Z  WARN slow error=timeout\n");
        assert_eq!(verdict.validity, Validity::Valid, "{verdict:?}");
    }

    #[test]
    fn panic_is_shown_after_any_number_of_errors() {
        let errors = "2026-11-21T15:00:00Z ERROR strange\n".repeat(2 * SHOWN);
        let verdict = of(&format!("{errors}thread 'main' panicked at src/x.rs:1:2:\n{errors}"));
        assert_eq!(verdict.anomalies.len(), SHOWN);
        assert_eq!(verdict.anomalies[SHOWN - 1].kind, "log-panic");
    }

    #[test]
    fn each_kind_of_bad_line_is_found() {
        let lines = [
            ("thread 'main' (7) panicked at src/x.rs:1:2:", "log-panic"),
            ("assertion `left == right` failed", "log-assertion"),
            ("2026-11-21T15:00:00Z ERROR tetrarch::storage: a strange thing", "log-error"),
            ("2026-11-21T15:00:00Z \u{1b}[31mERROR\u{1b}[0m tetrarch: strange", "log-error"),
            ("2026-11-21T15:00:00Z  WARN a block is corrupt", "log-corruption"),
            ("memory allocation of 8 bytes failed", "log-memory"),
        ];
        for (line, kind) in lines {
            let verdict = of(line);
            let kinds: Vec<&str> =
                verdict.anomalies.iter().map(|found| found.kind.as_str()).collect();
            assert_eq!(kinds, [kind], "{line}");
        }
    }

    #[test]
    fn allowed_errors_are_counted_but_no_panics() {
        let verdict = of("ERROR the log is poisoned reason=\"write failed\"\n");
        assert_eq!(verdict.validity, Validity::Valid, "{verdict:?}");
        assert_eq!(verdict.figures["allowed"], 1);
        let verdict =
            of("2026-11-21T15:00:00Z ERROR openraft::core::raft_core: RaftCore::main error: \
                          when Write Log: cannot sync log segment log/segment-0000000001.log\n");
        assert_eq!(verdict.validity, Validity::Valid, "Raft says it too: {verdict:?}");
        let verdict = of(
            "2026-11-21T15:00:00Z ERROR openraft::core::raft_core: when Write Snapshot(None): \
                          cannot sync checkpoint checkpoints/g2/2.tmp; source: Input/output error (os error 5)\n",
        );
        assert_eq!(verdict.validity, Validity::Valid, "so does a checkpoint: {verdict:?}");
        for (reason, expected) in
            [("raft stopped", Validity::Valid), ("panicked", Validity::Invalid)]
        {
            let line =
                "ERROR openraft::raft::raft_inner: failed to send RaftMsg to RaftCore: ClientWrite";
            assert_eq!(of(&format!("{line}, error: {reason}\n")).validity, expected, "{reason}");
        }
        let verdict = of("2026-11-21T15:00:00Z ERROR openraft::core: when Apply: strange\n");
        assert_eq!(verdict.validity, Validity::Invalid);
        let verdict = of("thread 'x' panicked at src/a.rs: the log is poisoned\n");
        assert_eq!(verdict.validity, Validity::Invalid);
    }

    #[test]
    fn apply_may_fail_only_because_the_state_is_closed() {
        let line = "ERROR openraft::core::sm::worker: when Write Apply: the working index failed";
        for (reason, expected) in
            [("the state is closed", Validity::Valid), ("group 1, entry 7", Validity::Invalid)]
        {
            let verdict = under("transfer", &format!("{line}: {reason}\n"));
            assert_eq!(verdict.validity, expected, "{reason}");
        }
    }

    #[test]
    fn refused_file_is_allowed_only_after_damage() {
        let line =
            "error: log/segment-0000000001.log: corrupt at offset 116224: the checksum is wrong";
        assert_eq!(under("disk", line).validity, Validity::Invalid);
        assert_eq!(under("files", line).validity, Validity::Valid);
    }

    #[test]
    fn missing_history_is_allowed_only_after_its_removal() {
        let removes =
            "WARN the disk has no room for a manifest: removing history files group=5 []\n";
        let writes = "INFO the manifest that had no room is written group=5 []\n";
        let misses = |group: u64| {
            format!(
                "WARN a history file cannot be read error=\"checkpoints/g{group}/19.history: corrupt at \
                 offset 0: the file is missing\"\n"
            )
        };
        for (fault, log, expected) in [
            ("disk", removes.to_owned() + &misses(5), Validity::Valid),
            ("kill", removes.to_owned() + &misses(5), Validity::Invalid),
            ("disk", removes.to_owned() + &misses(55), Validity::Invalid),
            ("disk", removes.to_owned() + writes + &misses(5), Validity::Invalid),
            ("disk", misses(5) + removes, Validity::Invalid),
        ] {
            assert_eq!(under(fault, &log).validity, expected, "{fault}: {log}");
        }
    }

    #[test]
    fn failed_disk_is_allowed_only_under_faults_of_disks() {
        for line in [
            "ERROR the log is poisoned",
            "ERROR cannot trim an eventual log: make room",
            "ERROR openraft::core: cannot preallocate log segment: Input/output error",
            "ERROR the disk is in trouble: the disk is full",
        ] {
            assert_eq!(under("kill", line).validity, Validity::Invalid, "{line}");
            assert_eq!(under("disk", line).validity, Validity::Valid, "{line}");
        }
    }

    #[test]
    fn missing_log_is_not_valid() {
        let verdict = search(&[(1, PathBuf::from("/nowhere/1.log"))], &[]);
        assert_eq!(verdict.validity, Validity::Unknown);
    }
}
