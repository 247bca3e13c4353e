//! Keeps the peers of the transport the same as the applied membership.

use std::collections::BTreeMap;

use etcdserver::membership::Cluster;

use super::Lane;

impl Lane {
    pub(super) fn follow_members(&mut self, cluster: &Cluster) {
        let own = self.shared.member_id;
        let others = cluster.members().filter(|member| member.id != own);
        let members: BTreeMap<u64, Vec<String>> = others.map(|m| (m.id, m.peer_urls.clone())).collect();
        let transport = &self.shared.transport;
        for id in self.peers.keys().filter(|id| !members.contains_key(id)) {
            transport.remove_peer(*id);
        }
        // A member that joins is connected to the others before they are in its list. Some may have left since.
        transport.set_removed(cluster.removed().filter(|id| !members.contains_key(id)));
        for (id, urls) in &members {
            match self.peers.get(id) {
                None => transport.add_peer(*id, urls.clone()),
                Some(known) if known != urls => transport.update_peer(*id, urls.clone()),
                Some(_) => {}
            }
        }
        self.shared.budget.set_has_peers(!members.is_empty());
        self.peers = members;
        if cluster.is_removed(own) {
            self.shared.say_removed();
        }
    }
}
