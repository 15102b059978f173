//! The options for members that cannot be dialled, or that are given no addresses.

use super::NodeBuilder;

impl NodeBuilder {
    /// Forwards the encrypted connections of [relayed](Self::relayed) members. Off by default.
    ///
    /// [`start`](Self::start) fails without the feature `relay`, or if the node does not listen.
    ///
    /// # Examples
    /// ```no_run
    /// # use mobula_node::Node;
    /// let server = Node::builder().listen("203.0.113.7:7000").relay();
    /// let laptop = Node::builder().join(["203.0.113.7:7000"]).relayed();
    /// ```
    pub fn relay(mut self) -> Self {
        self.relay = true;
        self
    }

    /// Declares that this node cannot be dialled, for example behind NAT. It connects directly to the
    /// members that listen, and to other relayed nodes through any [relay](Self::relay). Off by
    /// default.
    ///
    /// [`start`](Self::start) fails without the feature `relay`, or if the node has an address to
    /// listen on or to announce.
    pub fn relayed(mut self) -> Self {
        self.relayed = true;
        self
    }

    /// Joins the members on the local network that have this option too, which it finds by multicast
    /// DNS. They are admitted as always. Off by default.
    ///
    /// [`start`](Self::start) fails without the feature `mdns`, or if the node listens on loopback or
    /// on IPv6. A node that does not listen finds others, but is not found.
    ///
    /// # Examples
    /// ```no_run
    /// # use mobula_node::Node;
    /// let member = Node::builder().key_file("node.key").certificate("node.cert");
    /// let member = member.listen("0.0.0.0:7000").mdns();
    /// ```
    pub fn mdns(mut self) -> Self {
        self.mdns = true;
        self
    }

    /// Joins through the gateway of a pod, and reaches all other members through it too.
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    pub fn join_via(mut self, gateway: std::net::SocketAddr) -> Self {
        self.gateway = Some(gateway);
        self.join([gateway.to_string()])
    }
}
