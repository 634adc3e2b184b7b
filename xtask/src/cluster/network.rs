//! What the control plane and the nodes must agree on to reach each other.

/// The address of the control plane, which is also the router of the nodes.
pub(super) const CONTROL_PLANE: &str = "10.200.0.1";
/// The bridge on the control plane, to which each node is connected.
pub(super) const BRIDGE: &str = "bridge0";
