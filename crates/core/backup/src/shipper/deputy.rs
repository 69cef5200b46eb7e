//! Ships entries while the [`Shipper`] checks the backup, uploads a base or deletes objects, however long that takes.
//!
//! To the store, a deputy is one more member that competes for the next log object, so it needs no rule of its own.

use super::{Shipper, Source};
use crate::{Archive, Error};

/// A shipper that only continues the log.
pub struct Deputy {
    shipper: Shipper,
    has_shipped: bool,
}

impl Deputy {
    /// Returns [`Shipper::needed_index`].
    pub fn needed_index(&self) -> u64 {
        self.shipper.needed_index()
    }

    /// Returns [`Shipper::is_behind`].
    pub fn is_behind(&self) -> bool {
        self.shipper.is_behind()
    }

    /// Ships one object if a round is due, or if `is_urgent`. Returns the new last index and [`Shipper::needed_index`].
    pub fn step(
        &mut self,
        archive: Archive<'_>,
        source: &mut dyn Source,
        is_urgent: bool,
    ) -> Result<Option<(u64, u64)>, Error> {
        let index = self.shipper.status.index;
        let shipper = &mut self.shipper;
        if is_urgent {
            shipper.hurry();
        }
        shipper.ship(archive, source)?;

        let has_advanced = shipper.status.index > index;
        self.has_shipped |= has_advanced;
        Ok(has_advanced.then(|| (shipper.status.index, shipper.needed_index())))
    }
}

impl Shipper {
    pub(super) fn deputy(&self) -> Deputy {
        let Shipper { policy, status, goal, round_ms, looked_ms, is_store_checked, jump, .. } = *self;
        let head = self.head.clone();
        let end = self.end.clone();
        let position = self.position.clone();
        let ends = self.ends.clone();
        let shipper = Shipper {
            policy,
            status,
            goal,
            round_ms,
            looked_ms,
            is_store_checked,
            jump,
            head,
            end,
            position,
            ends,
            is_deputy: true,
            ..Shipper::default()
        };
        Deputy { shipper, has_shipped: false }
    }

    /// Continues where the deputy of the last step has ended.
    pub fn relieve(&mut self, Deputy { mut shipper, has_shipped }: Deputy) {
        self.jump = shipper.jump;
        if !has_shipped {
            return;
        }

        self.warnings.append(&mut shipper.warnings);
        let own = self.head.as_ref().map(|own| (own.timeline, own.link.number));
        let continues = |head: &super::Head| {
            own.is_some_and(|(timeline, number)| timeline == head.timeline && number <= head.link.number)
        };
        if let Some(head) = shipper.head.filter(continues) {
            self.goal = shipper.goal;
            self.round_ms = shipper.round_ms;
            self.status.is_shipping = shipper.status.is_shipping;
            self.ends.copy_from(&shipper.ends, head.timeline);
            self.set_end(head.clone());
            self.head = Some(head);
        }
    }
}
