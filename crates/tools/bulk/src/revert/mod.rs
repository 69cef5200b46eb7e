//! Brings keys back to an earlier state. `history` helps to find the moment, `compare` turns its state and the present
//! into a plan, and `preview` shows that plan.

mod compare;
pub mod history;
pub(crate) mod preview;

pub use self::preview::{SECRET_NOTE, short_difference};
