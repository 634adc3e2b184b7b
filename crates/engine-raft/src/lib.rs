//! The key space on three or five nodes.
