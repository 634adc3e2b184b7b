//! Service level objectives. They are computed from the stored counts, so a new one has its history at once.

pub(crate) mod alerts;
pub(crate) mod burn;
pub(crate) mod document;
pub(crate) mod known_apps;
pub(crate) mod status;
