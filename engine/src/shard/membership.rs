//! Applies changes in the catalogue's replica list to an attached volume.

use super::{
    MemberSpec, ReplicaList,
    attached_volume::{AttachedVolume, AttachedVolumeMember, Reach, Route},
};
use crate::core::{
    Colocated, EngineEvent, MEMBERS_MAX, MemberId, MemberSet, MembershipUpdate, ReplicaTarget,
};

impl AttachedVolume {
    /// Tells the engine how `replicas` differs from the known members, and returns the new remote
    /// members.
    pub(super) fn follow(
        &mut self,
        replicas: &ReplicaList,
        reach: &Reach,
    ) -> Vec<(MemberId, MemberSpec)> {
        let ReplicaList { generation, members, wanted, least } = replicas;
        if *generation < self.generation {
            return Vec::new();
        }
        let before = std::mem::replace(&mut self.generation, *generation);
        // A replica whose disk was moved to another node counts as a new member.
        let listed = |spec: MemberSpec| {
            members.iter().any(|now| (now.replica, now.node) == (spec.replica, spec.node))
        };
        let gone = self.known().filter(|(_, member)| !listed(member.spec));
        let dropped: MemberSet = gone.map(|(id, _)| id).collect();
        let mut joined = Vec::new();
        for spec in members {
            // If an old member with the same replica or disk is still present, a later update adds
            // this one.
            let taken = self.known().any(|(_, member)| {
                (member.spec.node, member.spec.disk) == (spec.node, spec.disk)
                    || member.spec.replica == spec.replica
            });
            if !taken && let Some(id) = self.free_id() {
                self.admit(id, *spec, reach);
                joined.push((id, *spec));
            }
        }
        let leaving = members.iter().filter(|spec| spec.leaving);
        let leaving = leaving.filter_map(|spec| self.member_of(spec.replica)).collect();
        let colocated = Colocated::of(self.known().map(|(id, member)| (id, member.spec.node)));
        let target = ReplicaTarget { replicas: *wanted, min_replicas: *least, leaving, colocated };
        if joined.is_empty() && dropped.is_empty() && self.target == target && before == *generation
        {
            return joined;
        }
        self.target = target;
        self.apply_read_zones();
        let near = |(id, spec): &(MemberId, MemberSpec)| (*id, spec.node == reach.node);
        self.request_queue.queue_event(EngineEvent::MembershipUpdate(MembershipUpdate {
            generation: *generation,
            joined: joined.iter().map(near).collect(),
            dropped,
            target,
        }));
        joined.retain(|(_, spec)| !reach.is_here(spec));
        joined
    }

    /// Returns an unused member identifier.
    fn free_id(&self) -> Option<MemberId> {
        let gone = self.members.iter().position(|member| matches!(member.route, Route::Gone));
        let at = gone.unwrap_or(self.members.len());
        (at < usize::from(MEMBERS_MAX)).then_some(MemberId(at as u8))
    }

    fn admit(&mut self, id: MemberId, spec: MemberSpec, reach: &Reach) {
        let member = AttachedVolumeMember::new(spec, reach);
        match self.members.get_mut(usize::from(id.0)) {
            Some(slot) => *slot = member,
            None => self.members.push(member),
        }
    }

    /// Removes a member that the engine has dropped.
    pub(super) fn forget(&mut self, member: MemberId) {
        if let Some(member) = self.members.get_mut(usize::from(member.0)) {
            member.route = Route::Gone;
        }
    }
}
