//! The use of disk, memory and processors, and what happens at their limits.

mod churn;
mod full_disk;
mod many_groups;
mod memory;
mod quiet;
mod storage;
