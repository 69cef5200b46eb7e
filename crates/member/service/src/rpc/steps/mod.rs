//! The steps that calls pass before and after their handlers.

pub mod damage;
pub mod fields;
pub mod footprint;
pub mod intercept;
pub mod login;
pub mod memory;
pub mod older_members;
pub mod slow;
pub mod space;
pub mod steer;
pub mod write;
