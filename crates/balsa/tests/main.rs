//! Embedded members, used as a program would use them.

mod election;
mod embedding;
mod restarts;
mod short_forms;
