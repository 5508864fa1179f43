//! The journal's integration tests.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, its functions too")]

mod cold_reads;
mod damage;
mod damage_sweep;
mod descriptors;
mod event_loop;
mod extent;
mod faults;
mod full_disk;
mod golden;
mod histories;
mod hooked_disk;
mod lost_files;
mod next_file;
mod orderings;
mod payloads;
mod real_disk;
mod recent;
mod regroup;
mod reopen;
mod sections;
mod slow_device;
mod space;
mod unused_files;

// The sources that `orderings` compiles again look for it here.
use orderings::primitive;
