//! Tests of patches: the examples of the RFCs, and limits. `tests/golden/patches.rs` compares the
//! results with another implementation.

use proptest::prelude::*;

use super::*;

const LIMIT: u64 = 1 << 20;

fn text(bytes: impl AsRef<[u8]>) -> String {
    String::from_utf8(bytes.as_ref().to_vec()).unwrap()
}

fn run(patch: &Patch, old: Option<&str>) -> Result<String, WriteRejection> {
    let old = old.map(|old| Bytes::copy_from_slice(old.as_bytes()));
    apply(patch, old.as_ref(), LIMIT, &mut Budget::default()).map(text)
}

fn merged(old: &str, patch: &str) -> String {
    run(&Patch::Merge(Bytes::copy_from_slice(patch.as_bytes())), Some(old)).unwrap()
}

fn stepped(old: &str, steps: &str) -> Result<String, WriteRejection> {
    run(&Patch::Json(Bytes::copy_from_slice(steps.as_bytes())), Some(old))
}

fn fault(result: Result<String, WriteRejection>) -> PatchError {
    match result {
        Err(WriteRejection::Patch { fault, .. }) => fault,
        other => panic!("{other:?}"),
    }
}

#[test]
fn merge_patch_passes_the_rfc_examples() {
    for (old, patch, new) in [
        (r#"{"a":"b"}"#, r#"{"a":"c"}"#, r#"{"a":"c"}"#),
        (r#"{"a":"b"}"#, r#"{"b":"c"}"#, r#"{"a":"b","b":"c"}"#),
        (r#"{"a":"b"}"#, r#"{"a":null}"#, r"{}"),
        (r#"{"a":"b","b":"c"}"#, r#"{"a":null}"#, r#"{"b":"c"}"#),
        (r#"{"a":{"b":"c"}}"#, r#"{"a":{"b":"d","c":null}}"#, r#"{"a":{"b":"d"}}"#),
        (r#"{"a":[{"b":"c"}]}"#, r#"{"a":[1]}"#, r#"{"a":[1]}"#),
        (r#"["a","b"]"#, r#"["c","d"]"#, r#"["c","d"]"#),
        (r#"{"a":"foo"}"#, r"null", r"null"),
        (r#"{"e":null}"#, r#"{"a":1}"#, r#"{"e":null,"a":1}"#),
        (r"[1,2]", r#"{"a":"b","c":null}"#, r#"{"a":"b"}"#),
        (r"{}", r#"{"a":{"bb":{"ccc":null}}}"#, r#"{"a":{"bb":{}}}"#),
    ] {
        assert_eq!(merged(old, patch), new, "{old} {patch}");
    }
    let patch = Patch::Merge(Bytes::from_static(br#"{"a":1}"#));
    assert_eq!(run(&patch, None), Ok(r#"{"a":1}"#.to_owned()));
}

#[test]
fn patch_keeps_the_digits_of_other_values() {
    let old = r#"{"z":12345678901234567890123,"a":1.10,"m":[1e400,-0]}"#;
    assert_eq!(merged(old, r#"{"n":2.50}"#), old.replace("-0]}", "-0],\"n\":2.50}"));
    assert_eq!(
        stepped(old, r#"[{"op":"remove","path":"/a"}]"#),
        Ok(r#"{"z":12345678901234567890123,"m":[1e400,-0]}"#.to_owned())
    );
}

#[test]
fn paths_are_escaped_and_indexes_are_plain_digits() {
    let old = r#"{"a/b":1,"m~n":2,"":3,"l":[0,1]}"#;
    for (path, value) in [("/a~1b", "1"), ("/m~0n", "2"), ("/", "3"), ("/l/1", "1")] {
        let test = format!(r#"[{{"op":"test","path":"{path}","value":{value}}}]"#);
        assert_eq!(stepped(old, &test), Ok(old.to_owned()), "{path}");
    }
    for path in ["/l/01", "/l/-", "/l/2", "/l/+1", "/x", "/a~1b/c"] {
        let test = format!(r#"[{{"op":"test","path":"{path}","value":1}}]"#);
        assert_eq!(fault(stepped(old, &test)), PatchError::Conflict, "{path}");
    }
    for path in ["l", "/~2", "/~"] {
        let test = format!(r#"[{{"op":"test","path":"{path}","value":1}}]"#);
        assert_eq!(fault(stepped(old, &test)), PatchError::Invalid, "{path}");
    }
}

#[test]
fn invalid_and_conflicting_patches_differ() {
    for steps in ["{", "{}", "[1]", r#"[{"op":"add","path":""}]"#, r#"[{"op":"no","path":""}]"#] {
        assert_eq!(fault(stepped("{}", steps)), PatchError::Invalid, "{steps}");
    }
    assert_eq!(fault(stepped("no json", "[]")), PatchError::Conflict);
    let into_itself = r#"[{"op":"move","from":"/a","path":"/a/b"}]"#;
    assert_eq!(fault(stepped(r#"{"a":{}}"#, into_itself)), PatchError::Conflict);
}

#[test]
fn copies_of_copies_do_not_fill_the_memory() {
    let copy = r#"{"op":"copy","from":"","path":"/-"}"#;
    let steps = format!("[{}]", vec![copy; 200].join(","));
    assert_eq!(stepped(r#"["abcdefgh"]"#, &steps), Err(WriteRejection::TooLarge { limit: LIMIT }));
    let many = format!("[{}]", vec![r#"{"op":"test","path":"","value":1}"#; 1001].join(","));
    assert_eq!(fault(stepped("1", &many)), PatchError::Invalid);
}

/// Returns the reason for which a valid but too expensive patch was rejected.
fn refusal(old: &str, step: &str) -> String {
    let steps = format!("[{}]", vec![step; PATCH_STEPS_MAX].join(","));
    match stepped(old, &steps) {
        Err(WriteRejection::Patch { fault: PatchError::Invalid, reason }) => reason,
        Err(other) => panic!("{step}: {other:?}"),
        Ok(_) => panic!("{step} was done"),
    }
}

#[test]
fn steps_above_the_budget_are_refused() {
    let items = format!("[{}1]", "1,".repeat(300_000));
    let members: Vec<_> = (0..80_000).map(|number| format!("\"{number}\":[]")).collect();
    let members = format!("{{{}}}", members.join(","));
    let half = format!("{{\"a\":{items},\"b\":{{}}}}");
    for (old, step) in [
        (&items, r#"{"op":"add","path":"/0","value":1}"#),
        (&items, r#"{"op":"remove","path":"/0"}"#),
        (&items, r#"{"op":"move","from":"/300","path":"/0"}"#),
        (&members, r#"{"op":"replace","path":"/79999","value":[]}"#),
        (&members, r#"{"op":"add","path":"/79999/0","value":1}"#),
        (&members, r#"{"op":"add","path":"/79999","value":1}"#),
        (&members, r#"{"op":"test","path":"/79999","value":[]}"#),
    ] {
        let reason = refusal(old, step);
        assert!(reason.contains("too much work"), "{step}: {reason}");
    }
    let to_and_fro =
        r#"{"op":"move","from":"/a","path":"/b/a"},{"op":"move","from":"/b/a","path":"/a"}"#;
    let steps = format!("[{}]", vec![to_and_fro; PATCH_STEPS_MAX / 2].join(","));
    assert_eq!(fault(stepped(&half, &steps)), PatchError::Invalid);
}

#[test]
fn ordinary_patches_are_far_below_the_budget() {
    let steps = vec![r#"{"op":"add","path":"/0","value":"abc"}"#; PATCH_STEPS_MAX].join(",");
    assert!(stepped("[]", &format!("[{steps}]")).is_ok());
    let members: Vec<_> = (0..40_000).map(|number| format!("\"m{number}\":1")).collect();
    let (even, odd): (Vec<_>, Vec<_>) = (0..80_000).partition(|number| number % 2 == 0);
    let object = |numbers: &[i32], value: &str| {
        let members: Vec<_> = numbers.iter().map(|n| format!("\"m{n}\":{value}")).collect();
        format!("{{{}}}", members.join(","))
    };
    assert_eq!(merged(&object(&odd, "1"), &object(&odd, "null")), "{}");
    let both = merged(&object(&even, "1"), &object(&odd, "2"));
    let expected: Vec<_> = even.iter().map(|n| (n, 1)).chain(odd.iter().map(|n| (n, 2))).collect();
    let expected: Vec<_> = expected.iter().map(|(n, v)| format!("\"m{n}\":{v}")).collect();
    assert_eq!(both, format!("{{{}}}", expected.join(",")), "order is kept");
    let whole = format!("{{{}}}", members.join(","));
    let backwards: Vec<_> = members.iter().rev().map(String::as_str).collect();
    let same = format!(r#"[{{"op":"test","path":"","value":{{{}}}}}]"#, backwards.join(","));
    assert_eq!(stepped(&whole, &same).map(|new| new.len()), Ok(whole.len()));
}

#[test]
fn moves_do_not_nest_deeper_than_the_stack() {
    let step = r#"{"op":"add","path":"/0","value":[]},{"op":"move","from":"/1","path":"/0/0"}"#;
    let steps = format!("[{}]", vec![step; 400].join(","));
    assert_eq!(fault(stepped("[[]]", &steps)), PatchError::Conflict);
}

#[test]
fn number_patch_needs_a_number_or_no_value() {
    let number = |text: &str| text.parse::<Decimal>().unwrap();
    let add = |by| Patch::Number(NumberOp::Add(number(by)));
    assert_eq!(run(&add("5"), None), Ok("5".to_owned()));
    assert_eq!(run(&add("-0.5"), Some("1.25")), Ok("0.75".to_owned()));
    let max = Patch::Number(NumberOp::Max(number("7")));
    assert_eq!(run(&max, Some("9")), Ok("9".to_owned()));
    assert_eq!(run(&max, None), Ok("7".to_owned()));
    assert_eq!(run(&Patch::Number(NumberOp::Min(number("7"))), Some("9")), Ok("7".to_owned()));
    assert!(matches!(run(&add("1"), Some("x")), Err(WriteRejection::NotANumber { .. })));
    assert_eq!(run(&Patch::Append(Bytes::from_static(b"b")), Some("a")), Ok("ab".to_owned()));
}

proptest! {
    #[test]
    fn arbitrary_patch_applies_or_is_refused(old: Vec<u8>, patch: Vec<u8>) {
        let old = Bytes::from(old);
        let budget = &mut Budget::default();
        drop(apply(&Patch::Merge(patch.clone().into()), Some(&old), LIMIT, budget));
        drop(apply(&Patch::Json(patch.into()), Some(&old), LIMIT, budget));
    }
}
