//! Collects an iterator into a `BTreeMap` or `BTreeSet` without sorting it first.
//!
//! Why it exists: for these types `Iterator::collect` sorts, and the compiler generates the whole sort again for each
//! call, about 6 KB of machine code. Inserting gives the same collection. `collect` remains better for many rows.

/// Adds [`Self::collect_btree`] to every iterator.
pub trait CollectBTree: Iterator + Sized {
    /// Inserts all items into a new collection. Of equal keys, the last value stays.
    fn collect_btree<C: Default + Extend<Self::Item> + IntoIterator<Item = Self::Item>>(self) -> C {
        let mut collection = C::default();
        collection.extend(self);
        collection
    }
}

impl<I: Iterator> CollectBTree for I {}
