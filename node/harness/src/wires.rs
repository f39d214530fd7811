//! Proxies the TCP connections between the nodes of a cluster through this process.
//!
//! Nodes have two kinds of connections: their cluster links, and their client sessions, which form a separate
//! mesh. Clients connect to a node directly.

use std::collections::BTreeMap;

use odgm_transport::tcp_proxy::{TcpProxy, Way};

use crate::Cluster;

/// A kind of connection between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Plane {
    /// Connections between the nodes' client sessions.
    Clients,
    /// The cluster links between the nodes.
    Cluster,
}

/// The wires between all nodes of a cluster. All wires from one node to another form one [`Way`], regardless
/// of their plane.
#[derive(Debug)]
pub struct Wires {
    ways: BTreeMap<(usize, usize), Way>,
    proxies: Vec<(Plane, [usize; 2], TcpProxy)>,
}

impl Wires {
    /// Configures nodes that are not yet running to reach each other only through these wires.
    ///
    /// # Panics
    /// Panics outside a runtime, which is needed to run the proxies.
    pub fn between(cluster: &mut Cluster, planes: &[Plane]) -> Self {
        let count = cluster.len();
        let pairs = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        let ways: BTreeMap<_, _> =
            pairs.filter(|(from, to)| from != to).map(|pair| (pair, Way::default())).collect();
        let mut proxies = Vec::new();
        for (plane, from) in planes.iter().flat_map(|plane| (0..count).map(move |from| (*plane, from))) {
            let mut endpoints = Vec::new();
            for to in (0..count).filter(|to| *to != from) {
                let (there, back) = (ways[&(from, to)].clone(), ways[&(to, from)].clone());
                let port = match plane {
                    Plane::Clients => &cluster[to].clients,
                    Plane::Cluster => &cluster[to].cluster,
                };
                let proxy = TcpProxy::over(port.endpoint(), there, back);
                endpoints.push(proxy.endpoint().to_owned());
                proxies.push((plane, [from, to], proxy));
            }
            let endpoints = endpoints.join(", ");
            match plane {
                Plane::Cluster => cluster[from].set(&format!("cluster.peers=[{endpoints}]")),
                Plane::Clients => {
                    cluster[from].set(&format!("zenoh.connect=[{endpoints}]"));
                    // Gossip would reveal a direct route that bypasses the proxies.
                    cluster[from].set("zenoh.config={scouting: {gossip: {enabled: false}}}");
                }
            }
        }
        Wires { ways, proxies }
    }

    /// Returns all ordered pairs of distinct nodes.
    pub fn pairs(&self) -> Vec<(usize, usize)> {
        self.ways.keys().copied().collect()
    }

    /// Returns the path from one node to another.
    pub fn way(&self, pair: (usize, usize)) -> &Way {
        &self.ways[&pair]
    }

    /// Cuts these nodes off from all others: closes open connections and refuses new ones.
    pub fn cut_off(&self, nodes: &[usize]) {
        let is_cut = |(from, to): &(usize, usize)| nodes.contains(from) != nodes.contains(to);
        self.ways.iter().filter(|(pair, _)| is_cut(pair)).for_each(|(_, way)| way.close());
    }

    /// Returns the ports of the wires to and from a node.
    pub fn ports_of(&self, node: usize) -> impl Iterator<Item = u16> {
        let own = self.proxies.iter().filter(move |(_, ends, _)| ends.contains(&node));
        own.filter_map(|(.., proxy)| proxy.endpoint().rsplit_once(':')?.1.parse().ok())
    }

    /// Lets all traffic pass again.
    pub fn restore(&self) {
        self.ways.values().for_each(Way::restore);
    }

    /// Returns the bytes transferred on a plane, in both directions.
    pub fn bytes(&self, plane: Plane) -> u64 {
        self.proxies.iter().filter(|(of, ..)| *of == plane).map(|(.., proxy)| proxy.bytes()).sum()
    }
}
