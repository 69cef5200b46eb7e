//! Embedded members, used as a program would use them.

mod embedding;
mod restarts;
mod short_forms;
