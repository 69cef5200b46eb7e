//! A data directory: what it contains, how far that can be trusted, and what may be done with it.
//!
//! [`reading`] collects the findings about a directory, and the table in [`verdict`] turns them into actions for the
//! server and for all tools. [`status`] is what earlier runs have learned. [`start`] loads the files of a member that may
//! run, and tools bring a database up to date with [`replay`].

pub mod admission;
pub mod advice;
pub mod classify;
pub mod database;
pub mod markers;
pub mod reading;
pub mod received;
pub mod replay;
pub mod start;
pub mod status;
mod switch;
pub mod verdict;
