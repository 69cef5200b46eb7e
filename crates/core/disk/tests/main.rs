//! The real and the simulated disk.

mod both_disks;
mod faults;
