//! The catalogue's feature level (ADR 0046).

use super::Catalogue;
use crate::{CommandOutcome, FeatureLevel};

impl Catalogue {
    /// The level that every node must support to follow this catalogue.
    ///
    /// Levels from 3 on are stored. Releases 0.1 and 0.2 cannot store one, so level 2 is inferred
    /// from state that only its commands create. [`Catalogue::apply`] must therefore never depend
    /// on the difference between levels 1 and 2.
    #[must_use]
    pub fn feature_level(&self) -> FeatureLevel {
        if self.stored_level >= FeatureLevel::V3 {
            self.stored_level
        } else if self.has_level_2_state() {
            FeatureLevel::V2
        } else {
            FeatureLevel::V1
        }
    }

    /// Whether the catalogue holds anything that a snapshot of release 0.1 has no place for.
    fn has_level_2_state(&self) -> bool {
        !(self.attachment_generations.is_empty()
            && self.repair_state.is_empty()
            && self.routes.is_empty()
            && self.reservation_tables.is_empty()
            && self.unconfirmed.is_empty()
            && self.placement.is_empty()
            && self.usage.is_empty()
            && self.security.is_empty())
    }

    pub(super) fn raise_feature_level(&mut self, level: FeatureLevel) -> CommandOutcome {
        // Only nodes of level 3 or higher can decode the command.
        self.stored_level = self.stored_level.max(level).max(FeatureLevel::V3);
        CommandOutcome::Done
    }
}
