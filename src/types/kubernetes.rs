//! Assigns the keys of the layout `kubernetes` to partitions.
//!
//! The keys of a resource type begin with `/ROOT/NAME/`, or with `/ROOT/GROUP/NAME/` if the second segment has a
//! dot. The key without the last slash belongs to the type too: kube-apiserver reads it to learn the revision. All
//! other keys form the *home* partition, which also has the leases.
//!
//! Promises: the results never change, since that would misplace stored keys.

use crate::id::Slot;

/// The busiest resource types. Their slots are a quarter of all slots apart, so that they are in different groups.
const PINNED: [&[u8]; 4] = [b"pods", b"leases", b"minions", b"events"];

/// Returns the beginning of a key that names its resource type; empty for the main partition.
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
