//! A standalone node on simulated disks, which survive restarts and can inject faults.

mod compaction;
mod faults;
mod moves;
mod observation;
mod unread_log;
mod upgrade;
