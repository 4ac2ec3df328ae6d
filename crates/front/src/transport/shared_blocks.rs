//! Lets the streams of a thread share long messages, so that a stalled one holds little of its own. That serves
//! watchers of the JSON gateway, and observers of an election.
//!
//! Blocks are found by their content. So it does not matter in which pieces a message has arrived, nor whether its
//! events are live or from history.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use bytes::Bytes;
use kvorum_admission::parameters::SMALL_HOLDING_BYTES;
use kvorum_admission::{Account, Charge, Purpose};
use slab::Slab;

/// The size of the largest block of JSON. A message keeps an end of at least this size for itself, so that each stalled
/// client holds enough to be closed when calls wait for the blocks' memory.
const BLOCK_BYTES_MAX: usize = 2 * SMALL_HOLDING_BYTES;

/// A JSON message up to this length is not shared.
pub const PRIVATE_BYTES_MAX: usize = 2 * BLOCK_BYTES_MAX;

thread_local! {
    static BLOCKS: RefCell<BTreeMap<Bytes, Weak<Block>>> = RefCell::default();
}

/// A part of a message. It exists once in a thread.
pub struct Block {
    bytes: Bytes,
    /// One for each [`Share`]. One of them counts the block, and the others are empty.
    charges: RefCell<Slab<Charge>>,
}

impl Block {
    /// The first block of `json`; `None` if all of it must stay private.
    ///
    /// A block ends before its last object. So a long value is cut at the same places whatever precedes it.
    pub fn first_of(json: &[u8]) -> Option<Rc<Self>> {
        if json.len() <= PRIVATE_BYTES_MAX {
            return None;
        }
        let last_object = str::from_utf8(&json[..BLOCK_BYTES_MAX]).ok().and_then(|text| text.rfind('{'));
        Some(Self::of(&json[..last_object.filter(|start| *start > 0).unwrap_or(BLOCK_BYTES_MAX)]))
    }

    /// The thread's block with this content.
    pub fn of(bytes: &[u8]) -> Rc<Self> {
        BLOCKS.with_borrow_mut(|blocks| {
            blocks.get(bytes).and_then(Weak::upgrade).unwrap_or_else(|| {
                let block = Rc::new(Self { bytes: Bytes::copy_from_slice(bytes), charges: RefCell::default() });
                blocks.insert(block.bytes.clone(), Rc::downgrade(&block));
                block
            })
        })
    }

    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        // A thread that ends may drop the map first.
        drop(BLOCKS.try_with(|blocks| blocks.borrow_mut().remove(&self.bytes)));
    }
}

/// A block that a connection has yet to send. The block counts for only one of those connections.
pub struct Share {
    block: Rc<Block>,
    /// The key in [`Block::charges`].
    place: usize,
}

impl Share {
    pub fn new(block: Rc<Block>, account: &Rc<Account>) -> Self {
        let bytes = if block.charges.borrow().is_empty() { block.bytes.len() } else { 0 };
        let place = block.charges.borrow_mut().insert(account.charge(Purpose::Transfer, bytes));
        Self { block, place }
    }

    pub fn bytes(&self) -> &Bytes {
        self.block.bytes()
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut charges = self.block.charges.borrow_mut();
        let charge = charges.remove(self.place);
        if charge.bytes() > 0
            && let Some((_, heir)) = charges.iter_mut().next_back()
        {
            heir.set(charge.bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_value_has_the_same_blocks_after_any_header() {
        let value = String::from_iter((0..30_000).map(|number| number.to_string()));
        let second_block = |header: &str| {
            let json = format!(r#"{{"header":"{header}","kv":{{"value":"{value}"}}}}"#).into_bytes();
            let first = Block::first_of(&json).expect("the message is long");
            Block::first_of(&json[first.bytes().len()..]).expect("the value is long")
        };
        assert!(Rc::ptr_eq(&second_block("9"), &second_block("10")));
        assert!(BLOCKS.with_borrow(BTreeMap::is_empty), "a block goes with its last user");
    }

    #[test]
    fn a_block_counts_once_until_the_last_connection_has_sent_it() {
        let block = Block::first_of(&vec![b'a'; PRIVATE_BYTES_MAX + 1]).expect("the message is long");
        let mut shares = Vec::from_iter((0..3).map(|_| Share::new(Rc::clone(&block), &crate::test_account::open())));
        while !shares.is_empty() {
            let counted: usize = block.charges.borrow().iter().map(|(_, charge)| charge.bytes()).sum();
            assert_eq!(counted, BLOCK_BYTES_MAX);
            shares.remove(0);
        }
        assert!(block.charges.borrow().is_empty());
    }
}
