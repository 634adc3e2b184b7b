//! [`Network`]: the handle with which a test partitions the simulated network, or degrades it.

use super::{LinkQuality, Node, executor::Executor};
use std::sync::Arc;

/// Controls the network.
#[derive(Clone, Debug)]
pub struct Network(pub(super) Arc<Executor>);

impl Network {
    /// Changes the quality of all links from now on.
    pub fn set_quality(&self, quality: LinkQuality) {
        let mut state = self.0.state();
        state.links.quality = quality;
        state.note("network", &format!("{quality:?}"));
    }

    /// Drops all messages `from` one node `to` another, including those in flight. The other direction is not affected.
    pub fn cut(&self, from: &Node, to: &Node) {
        let mut state = self.0.state();
        if state.links.cut.insert((from.index, to.index)) {
            state.note_link("cut", from.index, to.index);
        }
    }

    /// Lets messages through again.
    pub fn reconnect(&self, from: &Node, to: &Node) {
        let mut state = self.0.state();
        if state.links.cut.remove(&(from.index, to.index)) {
            state.note_link("mended", from.index, to.index);
        }
    }

    /// Reconnects every link, and makes it reliable.
    pub fn heal(&self) {
        self.0.state().links.cut.clear();
        self.set_quality(LinkQuality::RELIABLE);
    }
}
