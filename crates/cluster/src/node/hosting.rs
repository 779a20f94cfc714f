//! How a host gets the [replicas](crate::placement) that the roster gives it, and drops the others.

use super::Node;
use crate::jobs::Job;
use crate::limits::REPEAT_TICKS;
use crate::roster::Roster;
use ringway_shards::storage::StorageError;
use ringway_shards::storage::groups::Replicas;
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Debug, Default)]
pub struct Hosting {
    /// The newest roster that the next start will find. Only that may change other directories.
    pub roster: Arc<Roster>,
    /// The replicas that it gives this host, and those whose nodes are open.
    wanted: Replicas,
    pub open: Replicas,
    /// The groups whose nodes are ending.
    closing: BTreeSet<u8>,
    /// The replicas for which the directories were last arranged without a failure.
    pub arranged: Option<Replicas>,
    /// The tick of the next attempt after a failure.
    due: u64,
}

impl Node {
    /// Takes the next step: ends nodes, has directories deleted and created, and opens nodes.
    pub(super) fn tend_replicas(&mut self) {
        if self.log().files.writes >= self.roster_write && *self.hosting.roster != self.roster {
            self.hosting.roster = Arc::new(self.roster.clone());
            self.hosting.wanted = self.roster.replicas_on(self.id());
        }
        let takes_part = self.takes_part();
        let Hosting { roster, wanted, open, closing, arranged, due } = &mut self.hosting;
        // A backup is reading the directories.
        let is_kept = arranged.is_some() && self.groups.backup.token != 0;
        if arranged.as_ref() == Some(wanted) || is_kept || !takes_part || roster.split.is_none() {
            return;
        }
        for (group, _) in open.extract_if(.., |group, id| wanted.get(group) != Some(id)) {
            // A node that was about to be opened needs no closing.
            if self.output.opens.extract_if(.., |it| it.0 == group).count() > 0 {
                continue;
            }
            closing.insert(group);
            self.groups.states.remove(&group);
            self.output.closes.push(group);
        }
        let checkpoint = self.core.store().checkpoint.as_ref();
        if let Some(checkpoint) = checkpoint.filter(|it| it.roster.split.is_some())
            && closing.is_empty()
            && self.checkpoints.busy_since.is_none()
            && *due <= self.now
        {
            self.output.jobs.push(Job::Arrange(checkpoint.clone(), wanted.clone()));
            self.checkpoints.busy_since = Some(self.now);
            self.transfers.receiving = None;
        }
    }

    pub(super) fn closed(&mut self, group: u8) {
        self.hosting.closing.remove(&group);
    }

    pub(super) fn arranged(&mut self, present: Replicas, failure: Option<StorageError>) {
        let (count, Hosting { open, closing, .. }) = (self.group_count(), &mut self.hosting);
        for (group, id) in present.iter().filter(|(group, _)| !closing.contains(group)) {
            if open.insert(*group, *id).is_none() {
                self.output.opens.push((*group, count));
            }
        }
        (self.checkpoints.busy_since, self.groups.steer) = (None, None);
        match failure {
            None => self.hosting.arranged = Some(present),
            Some(error) => {
                self.warn_once(format!("cannot arrange the files of the Raft groups: {error}"));
                self.hosting.due = self.now + REPEAT_TICKS;
            }
        }
    }
}
