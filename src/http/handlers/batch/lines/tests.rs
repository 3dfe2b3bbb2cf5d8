//! Tests that plain lines mean the same as if they were parsed like all others.

use proptest::prelude::*;

use tetrarch_wire::BatchLine;

use super::super::parse::{of_group, plain};
use super::*;

type Parsed = Option<(Option<String>, KeyStep)>;

fn as_plain(text: &str) -> Parsed {
    plain(&Bytes::copy_from_slice(text.as_bytes()))
}

fn as_any(text: &str) -> Parsed {
    let mut line: BatchLine = serde_json::from_str(text).ok()?;
    let id = line.id.take();
    match of_group(line, None) {
        Ok(ParsedOp::Linearizable(step, None)) => Some((id, step)),
        _ => None,
    }
}

#[test]
fn fast_parser_agrees_with_full_parser() {
    for text in [
        r#"{"put":"a","value":"1"}"#,
        r#" { "id" : "x", "value" : "", "put" : "a\n\u00e9" } "#,
        r#"{"put":"é","value":"{\"b\":\"c\"}","delete":null}"#,
        r#"{"delete":"a"}"#,
        r#"{"get":"a","id":"\""}"#,
    ] {
        assert!(as_plain(text).is_some(), "{text}");
        assert_eq!(as_plain(text), as_any(text), "{text}");
    }
}

#[test]
fn fast_parser_declines_complex_lines() {
    for text in [
        r#"{"put":"a","value":"1","ttl":"1m"}"#,
        r#"{"put":"a","value":"1","if_match":"*"}"#,
        r#"{"put":"a"}"#,
        r#"{"put":"","value":"1"}"#,
        r#"{"put":"a","put":"b","value":"1"}"#,
        r#"{"put":"a","get":"b","value":"1"}"#,
        r#"{"delete":"a","value":"1"}"#,
        r#"{"put":"a","value":"1"} {}"#,
        r#"["id","a",null,null,"1"]"#,
    ] {
        assert_eq!(as_plain(text), None, "{text}");
    }
    assert_eq!(as_any(r#"["id","a",null,null,"1"]"#), None, "an array is no line");
}

proptest! {
    #[test]
    fn any_text_is_put_as_it_was_sent(key in ".+", value: String, id: Option<String>) {
        let op = tetrarch_wire::Op { put: Some(key), value: Some(value), ..Default::default() };
        let text = serde_json::to_string(&BatchLine { id, op, ..Default::default() }).unwrap();
        prop_assert!(as_plain(&text).is_some());
        prop_assert_eq!(as_plain(&text), as_any(&text));
    }

    #[test]
    fn the_first_line_break_is_found(text: Vec<u8>) {
        prop_assert_eq!(line_break(&text), text.iter().position(|byte| *byte == b'\n'));
    }
}
