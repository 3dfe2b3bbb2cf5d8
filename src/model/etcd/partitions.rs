//! Finds the partition of the layout `kubernetes` that has a span of keys.

use super::Span;
use crate::rows::end_of_prefix;
pub use tetrarch_types::kubernetes::{kubernetes_partition, pinned_slot};

/// Returns the partition that has all keys of a span; `None` if they may belong to several.
pub fn partition_of_span(span: &Span) -> Option<&[u8]> {
    let partition = kubernetes_partition(&span.from);
    if span.is_single() || span.is_empty() {
        return Some(partition);
    }
    let ends_by = |end: &[u8]| span.to.as_ref().is_some_and(|to| **to <= *end);
    let is_inside = if partition.is_empty() {
        ends_by(b"/") || *span.from >= b"0"[..]
    } else {
        let prefix = span.from.get(..=partition.len());
        prefix.and_then(end_of_prefix).is_some_and(|end| ends_by(&end))
    };
    is_inside.then_some(partition)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::Slot;

    #[test]
    fn keys_belong_to_their_resource_type() {
        for (key, partition) in [
            ("/registry/pods/default/web", "/registry/pods"),
            ("/registry/pods", "/registry/pods"),
            ("/registry/example.com/widgets/a/b", "/registry/example.com/widgets"),
            ("/registry/example.com/", ""),
            ("/registry/", ""),
            ("compact_rev_key", ""),
        ] {
            assert_eq!(kubernetes_partition(key.as_bytes()), partition.as_bytes(), "{key}");
        }
        let slot = |name: &str| pinned_slot(name.as_bytes()).map(Slot::get);
        assert_eq!(slot("/registry/pods"), Some(2048));
        assert_eq!(slot("/other/events"), Some(14336));
        assert_eq!(slot("/registry/example.com/pods"), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5000))]
        #[test]
        fn span_of_a_partition_has_no_other_key(texts in ["(/a/)?(b/|b\\./b/)?[/.0ab]{0,3}"; 3]) {
            let [from, to, key] = texts.map(Bytes::from);
            let span = Span::new(from, to);
            if let Some(partition) = partition_of_span(&span).filter(|_| span.contains(&key)) {
                prop_assert_eq!(kubernetes_partition(&key), partition);
            }
        }
    }
}
