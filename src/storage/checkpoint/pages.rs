//! Keeps the block index or the Bloom filter of a checkpoint file in memory, as far as a budget allows.
//!
//! Why it exists: both grow with the data, which need not fit into memory. They are divided into *pages* when the file
//! is opened. A page stays in memory until the file is closed if the budget has room for it, and is then read without
//! a lock. Any other page is read from the file when it is needed, and the operating system caches it.
//!
//! Promises: a page that is read again has the checksum that it had when the file was opened. A large index or filter
//! leaves a part of the budget to small ones, whose pages are read more often.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use super::reader::{CheckedRange, Source};
use crate::StorageError;
use crate::limits::{PAGE_ALIGNMENT_BYTES, PAGE_BUDGET_PAGES_MIN, PAGE_BUDGET_SPARE_PART};

/// The memory that the pages of some files share.
#[derive(Debug)]
pub(super) struct PageBudget {
    bytes_max: usize,
    used: AtomicUsize,
}

impl PageBudget {
    pub(super) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { bytes_max, used: AtomicUsize::new(0) })
    }

    /// Returns the bytes of the pages in memory, and of the lists of all pages.
    pub(super) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Returns the size of a page: the usual one, unless the budget would hold only a few of these.
    pub(super) fn page_bytes(&self, usual: usize) -> usize {
        let bytes = (self.bytes_max / PAGE_BUDGET_PAGES_MIN).clamp(1, usual);
        bytes.next_multiple_of(PAGE_ALIGNMENT_BYTES)
    }
}

/// A page in the form in which it is searched.
pub(super) trait Page {
    /// Creates the page from the bytes that the file has.
    fn decode(bytes: Vec<u8>) -> Self;

    /// Returns the bytes that it has allocated.
    fn memory_bytes(&self) -> usize;
}

#[derive(Debug)]
struct Slot<T> {
    range: CheckedRange,
    kept: OnceLock<T>,
}

/// The pages of one index or filter.
#[derive(Debug)]
pub(super) struct Pages<T> {
    source: Arc<Source>,
    budget: Arc<PageBudget>,
    /// A page is kept only if no more of the budget is used with it.
    used_max: usize,
    /// The bytes of the budget that these pages use.
    charged: AtomicUsize,
    slots: Vec<Slot<T>>,
    /// The last page that was read and not kept, with its number. A scan needs it for many blocks.
    last: Mutex<Option<(usize, Arc<T>)>>,
}

impl<T: Page> Pages<T> {
    /// Creates an empty list for pages that have so many bytes in the file.
    pub(super) fn new(source: Arc<Source>, budget: Arc<PageBudget>, stored_bytes: u64) -> Self {
        let spare_max = budget.bytes_max / PAGE_BUDGET_SPARE_PART;
        let spare = usize::try_from(stored_bytes).unwrap_or(spare_max).min(spare_max);
        Self {
            source,
            used_max: budget.bytes_max - spare,
            budget,
            charged: AtomicUsize::new(0),
            slots: Vec::new(),
            last: Mutex::new(None),
        }
    }

    /// Adds the next page, which the file has at this offset.
    pub(super) fn push(&mut self, at: u64, bytes: &[u8]) {
        self.push_unread(at, bytes);
        let page = T::decode(bytes.to_vec());
        if let Some(slot) = self.slots.last().filter(|_| self.has_space_for(&page)) {
            self.keep(&slot.kept, page);
        }
    }

    /// Does the same for a page that takes no memory until it is needed.
    pub(super) fn push_unread(&mut self, at: u64, bytes: &[u8]) {
        self.charge(size_of::<Slot<T>>());
        self.slots.push(Slot { range: CheckedRange::of(at, bytes), kept: OnceLock::new() });
    }

    /// Frees the room for further pages.
    pub(super) fn shrink_to_fit(&mut self) {
        self.slots.shrink_to_fit();
    }

    /// Counts bytes that stay in memory as long as these pages.
    pub(super) fn charge(&self, bytes: usize) {
        self.charged.fetch_add(bytes, Ordering::Relaxed);
        self.budget.used.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns the bytes that these pages take in memory.
    pub(super) fn memory_bytes(&self) -> usize {
        self.charged.load(Ordering::Relaxed)
    }

    pub(super) fn source(&self) -> &Source {
        &self.source
    }

    /// Returns a page if it is in memory.
    pub(super) fn kept(&self, number: usize) -> Option<&T> {
        self.slots.get(number)?.kept.get()
    }

    /// Calls `search` with a page, which is read from the file unless it is in memory.
    pub(super) fn with<R>(
        &self,
        number: usize,
        search: impl FnOnce(&T) -> R,
    ) -> Result<R, StorageError> {
        let slot = self.slots.get(number).expect("the number is that of a page");
        if let Some(page) = slot.kept.get() {
            return Ok(search(page));
        }
        let last = self.last.lock().clone();
        if let Some((_, page)) = last.filter(|(last_number, _)| *last_number == number) {
            return Ok(search(&page));
        }
        let page = T::decode(self.source.read_again(slot.range)?);
        let found = search(&page);
        // A file that was closed since, such as the input of a merge, may have left room.
        if self.has_space_for(&page) {
            self.keep(&slot.kept, page);
        } else {
            *self.last.lock() = Some((number, Arc::new(page)));
        }
        Ok(found)
    }

    /// Threads that ask at the same time may exceed the budget by one page each.
    fn has_space_for(&self, page: &T) -> bool {
        self.budget.used() + page.memory_bytes() <= self.used_max
    }

    fn keep(&self, kept: &OnceLock<T>, page: T) {
        let bytes = page.memory_bytes();
        if kept.set(page).is_ok() {
            self.charge(bytes);
        }
    }
}

impl<T> Drop for Pages<T> {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(*self.charged.get_mut(), Ordering::Relaxed);
    }
}
