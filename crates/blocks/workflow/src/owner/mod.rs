//! The tasks with which a process drives instances: it drives those of the slots that it owns while it has workers of the app.
//!
//! | file | what |
//! |---|---|
//! | `membership.rs` | connecting workers; taking part in the group of the app's processes |
//! | `slot.rs` | the task of one slot |
//! | `offers.rs` | work on instances that other processes own |

mod membership;
mod offers;
mod slot;
