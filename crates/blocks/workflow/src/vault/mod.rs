//! Encryption at rest, and the archive of finished histories.
//!
//! Both are hidden behind a view of the key space, which is the only `Space` that the rest of the crate has. The view encrypts
//! the values that are written, decrypts those that are read, and fetches a history that has moved to the bucket.
//!
//! | file | what |
//! |---|---|
//! | `view.rs` | the view, which joins the other parts |
//! | `sealing.rs`, `payload.rs` | the stored form of an encrypted value; which tables and fields are encrypted |
//! | `keys.rs` | which key an app's rows are encrypted with; what waits for a missing key |
//! | `bucket.rs` | the objects of the archive |
//! | `component.rs`, `addresses.rs` | the settings |
//! | `error.rs`, `problems.rs` | what fails; what `outrigger doctor` says about that |
//!
//! The tasks that move histories and rewrite rows are in [`storage`](crate::storage).
//!
//! | table | key | value |
//! |---|---|---|
//! | `0x0660` | app | the public key with which every process encrypts the app's rows |
//! | `0x0661` | app, time, object | the object is to be deleted at that time |
//! | `0x0662` | app | the app has used its archive |

mod addresses;
mod bucket;
mod component;
mod error;
mod keys;
mod payload;
mod problems;
mod sealing;
mod view;

pub use addresses::StoreAddress;
pub(crate) use bucket::{ArchiveTask, Object, pointer_to};
pub use component::store_addresses;
pub(crate) use component::{Archive, Storage, StorageFactory};
pub(crate) use error::{Lack, VaultError, reason};
pub(crate) use payload::{ENCRYPTED_TABLES, Form};
pub(crate) use sealing::{Verdict, judge};
pub(crate) use view::{Vault, without_keys};
