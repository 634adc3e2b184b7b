//! A map with one value of each type, to which values are added through a shared reference.

use foldhash::fast::FixedState;
use std::{
    any::{Any, TypeId},
    hash::BuildHasher,
    sync::OnceLock,
};

/// About as many as there are types.
const BUCKETS: usize = 64;

/// A hash table that only grows, so that a reference to a value lasts as long as the map.
#[derive(Debug)]
pub(crate) struct TypeMap([List; BUCKETS]);

impl Default for TypeMap {
    fn default() -> Self {
        Self(std::array::from_fn(|_| List::new()))
    }
}

type List = OnceLock<Box<Link>>;

#[derive(Debug)]
struct Link {
    /// The type of the value. Asking `cell` for it is a call into code that is seldom in the processor's cache.
    id: TypeId,
    cell: Box<dyn Any + Send + Sync>,
    rest: List,
}

impl TypeMap {
    /// The cell for the value of type `T`.
    pub(crate) fn cell<T: Send + Sync + 'static>(&self) -> &OnceLock<T> {
        let id = TypeId::of::<T>();
        let new = || Box::new(Link { id, cell: Box::new(OnceLock::<T>::new()), rest: List::new() });
        let mut rest = &self.0[FixedState::default().hash_one(id) as usize % BUCKETS];
        loop {
            let link = rest.get_or_init(new);
            if link.id == id
                && let Some(cell) = link.cell.downcast_ref()
            {
                return cell;
            }
            rest = &link.rest;
        }
    }
}

#[cfg(test)]
#[test]
fn each_type_has_one_value_which_may_be_made_from_others() {
    let map = TypeMap::default();
    let text = map.cell().get_or_init(|| map.cell().get_or_init(|| 7_u8).to_string());
    assert_eq!(text, "7");
    assert_eq!((map.cell::<u8>().get(), map.cell::<u16>().get()), (Some(&7), None));
}
