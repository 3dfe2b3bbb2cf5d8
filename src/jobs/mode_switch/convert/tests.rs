//! Tests of conversions between the modes, in both directions.

use super::*;
use tetrarch_model::{ClusterId, NamespaceId};
use tetrarch_service::eventual::contexts::seed_actor;

const SETTINGS: SeedSettings = SeedSettings {
    actor: Actor { node: 0, short_incarnation: 1, run: 2 },
    data_type: DataType::Lww,
    value_bytes_max: 1 << 20,
    began_ms: 1_780_000_000_000,
};

fn row(value: &str, content_type: Option<&str>) -> Row {
    Row {
        created: 1,
        write_index: 1,
        revision: 1,
        version: 1,
        modified_ms: 0,
        lease: None,
        etcd_lease: None,
        content_type: content_type.map(str::to_owned),
        value: Bytes::copy_from_slice(value.as_bytes()),
    }
}

/// Converts a value to an eventual key and back.
fn round_trip(data_type: DataType, value: &str) -> Result<(String, Option<String>), String> {
    let settings = SeedSettings { data_type, ..SETTINGS };
    let op = settings.op(1, Bytes::from_static(b"k"), row(value, Some("text/x")), None)?;
    let back = to_plain_value(settings.key_view(&op), Siblings::Refuse)?.expect("the key is there");
    let text = String::from_utf8(back.value.to_vec()).unwrap();
    Ok((text, back.content_type))
}

#[test]
fn values_of_each_type_round_trip() {
    let typed = |kind: &str| Some(kind.to_owned());
    for data_type in [DataType::Lww, DataType::Mv] {
        assert_eq!(
            round_trip(data_type, "any\u{0}thing").unwrap(),
            ("any\u{0}thing".to_owned(), typed("text/x"))
        );
    }
    for number in ["0", "-7", "9223372036854775807"] {
        let back = round_trip(DataType::Counter, number).unwrap();
        assert_eq!(back, (number.to_owned(), typed("text/plain")));
    }
    let back = round_trip(DataType::Set, r#"["b","a","b"]"#).unwrap();
    assert_eq!(back, (r#"["a","b"]"#.to_owned(), typed("application/json")));
    let back = round_trip(DataType::Map, r#"{ "b": {"c":[1, null]}, "a": 1.50 }"#).unwrap();
    assert_eq!(back, (r#"{"a":1.50,"b":{"c":[1,null]}}"#.to_owned(), typed("application/json")));
    assert_eq!(round_trip(DataType::Map, "{}").unwrap().0, "{}");
}

#[test]
fn unconvertible_values_are_refused() {
    for (data_type, value) in [
        (DataType::Counter, "1.5"),
        (DataType::Counter, "9223372036854775808"),
        (DataType::Counter, "many"),
        (DataType::Set, "[]"),
        (DataType::Set, "[1]"),
        (DataType::Set, "text"),
        (DataType::Map, "[1]"),
        (DataType::Map, "{"),
    ] {
        assert!(round_trip(data_type, value).is_err(), "{data_type:?}: {value}");
    }
    let leased = Row { lease: Some(tetrarch_model::LeaseId(4)), ..row("v", None) };
    assert!(SETTINGS.op(1, Bytes::from_static(b"k"), leased, None).is_err());
}

#[test]
fn siblings_are_refused_unless_latest_is_chosen() {
    let sibling = |ms: u64, value: &'static str| Sibling {
        dot: Dot { actor: SETTINGS.actor, counter: ms },
        hlc: Hlc::at_ms(ms),
        value: Bytes::from_static(value.as_bytes()),
        content_type: None,
        deadline_ms: None,
        ttl_ms: None,
    };
    let content = KeyContent::Siblings(vec![sibling(9, "late"), sibling(3, "early")]);
    let view = KeyView {
        content,
        context: Vec::new(),
        partial: false,
        latest: None,
        field_types: Vec::new(),
    };
    assert!(
        to_plain_value(view.clone(), Siblings::Refuse).unwrap_err().contains("2 concurrent values")
    );
    assert_eq!(to_plain_value(view, Siblings::Latest).unwrap().unwrap().value, "late");
}

#[test]
fn the_same_rows_give_the_same_seed_operations() {
    let op = |nth| SETTINGS.op(nth, Bytes::from_static(b"k"), row("v", None), None).unwrap();
    assert_eq!(op(3), op(3));
    assert_eq!(op(3).dot.counter, 3);
    let ids = [1, 2].map(|id| seed_actor(ClusterId(7 << 32), NamespaceId(id)));
    assert!(ids[0] != ids[1] && ids[0] != seed_actor(ClusterId(8 << 32), NamespaceId(1)));
}

#[test]
fn digests_differ_for_different_contents() {
    let digest = |rows: &[(&str, &str, Option<&str>)]| {
        let mut digest = ContentDigest::default();
        for (key, value, kind) in rows {
            let Row { value, content_type, .. } = row(value, *kind);
            digest.add(key.as_bytes(), &PlainValue { value, content_type, lifetime: None });
        }
        digest.total()
    };
    assert_eq!(digest(&[("a", "b", None)]), digest(&[("a", "b", None)]));
    for other in [("ab", "", None), ("a", "b", Some("c")), ("a", "c", None)] {
        assert_ne!(digest(&[("a", "b", None)]), digest(&[other]), "{other:?}");
    }
}
