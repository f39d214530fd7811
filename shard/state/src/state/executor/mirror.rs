//! Runs the writes of a mirror, and protects from them the objects that other clients have written.

use odgm_shard_protocol::model::{Fence, Takeover};

use super::{Executor, Tried};
use crate::Result;
use crate::state::counters::Mirrored;
use crate::state::layout::Head;
use crate::state::{ChangeKind, Refusal, Step, TxnDone};

impl Executor<'_, '_> {
    pub(super) fn mirror(
        &mut self,
        fence: Fence,
        takeover: Option<Takeover>,
        steps: Vec<Step>,
    ) -> Tried<TxnDone> {
        let present = self.counters.mirrored();
        if self.counters.upgraded.is_none() || !fence.passes(present.map(|present| present.fence), takeover) {
            return Ok(Err(Refusal::Fenced));
        }
        let mut mirrored = Mirrored { fence, ..present.unwrap_or_default() };
        if takeover == Some(Takeover::Overwrite) {
            mirrored.overwritten = self.counters.revision;
        }
        for object in steps.iter().map(|step| &step.key().object) {
            if self.overlay.head(object)?.is_some_and(|head| mirrored.protects(&head)) {
                return Ok(Err(Refusal::Foreign(object.clone())));
            }
        }
        self.set_mirrored(mirrored);
        // A lock from before the takeover is replaced like any other object.
        for object in steps.iter().map(|step| &step.key().object) {
            if let Some(head) = self.overlay.head(object)?.filter(|head| head.is_lock) {
                self.overlay.set_head(object, Some(Head { is_lock: false, ..head }), self.counters.format)?;
            }
        }
        self.load(steps)
    }

    pub(super) fn set_mirrored(&mut self, mirrored: Mirrored) {
        if let Some(upgraded) = &mut self.counters.upgraded {
            upgraded.mirrored = Some(mirrored);
        }
    }

    /// Marks the objects in which the changes from `first` on have set a value.
    pub(super) fn mark_foreign(&mut self, first: usize) -> Result<()> {
        for object in self.changed_objects(first, |change| change.kind != ChangeKind::Delete) {
            if let Some(head) = self.overlay.head(&object)? {
                self.overlay.set_head(
                    &object,
                    Some(Head { is_foreign: true, ..head }),
                    self.counters.format,
                )?;
            }
        }
        Ok(())
    }
}
