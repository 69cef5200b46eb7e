//! What the tools show in a terminal: progress bars, prompts, tables and completion scripts. This crate is internal to
//! Balsa.

pub mod completion;
pub mod progress;
pub mod prompt;
pub mod table;
