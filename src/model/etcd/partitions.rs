//! Assigns the keys of the layout `kubernetes` to partitions.
//!
//! The keys of a resource type begin with `/ROOT/NAME/`, or with `/ROOT/GROUP/NAME/` if the second segment has a
//! dot. The key without the last slash belongs to the type too: kube-apiserver reads it to learn the revision. All
//! other keys form the *home* partition, which also has the leases.
//!
//! Promises: the results never change, since that would misplace stored keys.

use super::Span;
use crate::id::Slot;
use crate::rows::end_of_prefix;

/// The busiest resource types. Their slots are a quarter of all slots apart, so that they are in different groups.
const PINNED: [&[u8]; 4] = [b"pods", b"leases", b"minions", b"events"];

/// Returns the beginning of a key that names its resource type; empty for the home partition.
pub fn kubernetes_partition(key: &[u8]) -> &[u8] {
    let mut segments = key.split(|byte| *byte == b'/');
    let (Some(b""), Some(root @ [_, ..]), Some(name @ [_, ..])) =
        (segments.next(), segments.next(), segments.next())
    else {
        return &[];
    };
    let length = 2 + root.len() + name.len();
    match segments.next() {
        _ if !name.contains(&b'.') => key.split_at(length).0,
        Some(resource @ [_, ..]) => key.split_at(length + 1 + resource.len()).0,
        _ => &[],
    }
}

/// Returns the slot of a partition that is not placed by its hash.
pub fn pinned_slot(partition: &[u8]) -> Option<Slot> {
    let name = partition.splitn(3, |byte| *byte == b'/').nth(2)?;
    let (quarter, _) = (0_u16..).zip(PINNED).find(|(_, pinned)| *pinned == name)?;
    Slot::new(Slot::COUNT / 8 * (2 * quarter + 1))
}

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
