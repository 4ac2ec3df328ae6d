//! A queue in which clients take turns, and the connections of each client. A flood of one client then delays another
//! by one item, however many connections the flood has.

use std::collections::{BTreeMap, VecDeque};

/// What [`FairQueue::take`] does with the oldest item of the connection whose turn it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    Take,
    /// The connection loses its turn.
    Skip,
    /// The item stays first in the queue, and all other items wait behind it.
    Wait,
}

pub struct FairQueue<Client, T> {
    clients: Rotation<Client, Rotation<usize, VecDeque<T>>>,
    len: usize,
}

impl<Client, T> Default for FairQueue<Client, T> {
    fn default() -> Self {
        Self { clients: Rotation::default(), len: 0 }
    }
}

impl<Client: Clone + Ord, T> FairQueue<Client, T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// `connection` is any number that tells the client's connections apart.
    pub fn push(&mut self, client: Client, connection: usize, item: T) {
        self.clients.join(client).join(connection).push_back(item);
        self.len += 1;
    }

    /// Offers each connection's oldest item to `choose`, in turn, and returns the first that it takes.
    pub fn take(&mut self, mut choose: impl FnMut(&T) -> Choice) -> Option<T> {
        for _ in 0..self.clients.order.len() {
            let connections = self.clients.current()?;
            for _ in 0..connections.order.len() {
                match choose(connections.current()?.front()?) {
                    Choice::Take => return self.end_turn(VecDeque::pop_front),
                    Choice::Skip => connections.order.rotate_left(1),
                    Choice::Wait => return None,
                }
            }
            self.clients.order.rotate_left(1);
        }
        None
    }

    /// Takes the item that is last in line among those of the client whose turn it is.
    pub fn take_last(&mut self) -> Option<T> {
        self.clients.current()?.order.rotate_right(1);
        self.end_turn(VecDeque::pop_back)
    }

    /// Removes the items that `keep` rejects.
    pub fn retain(&mut self, mut keep: impl FnMut(&T) -> bool) {
        self.len = 0;
        self.clients.retain(|connections| {
            connections.retain(|items| {
                items.retain(&mut keep);
                self.len += items.len();
                !items.is_empty()
            });
            !connections.order.is_empty()
        });
    }

    fn end_turn(&mut self, pop: fn(&mut VecDeque<T>) -> Option<T>) -> Option<T> {
        let connections = self.clients.current()?;
        let item = pop(connections.current()?);
        connections.advance(VecDeque::is_empty);
        self.clients.advance(|connections| connections.order.is_empty());
        self.len -= 1;
        item
    }
}

/// Values that take turns.
struct Rotation<K, V> {
    order: VecDeque<K>,
    values: BTreeMap<K, V>,
}

impl<K, V> Default for Rotation<K, V> {
    fn default() -> Self {
        Self { order: VecDeque::new(), values: BTreeMap::new() }
    }
}

impl<K: Clone + Ord, V: Default> Rotation<K, V> {
    fn join(&mut self, key: K) -> &mut V {
        self.values.entry(key).or_insert_with_key(|key| {
            self.order.push_back(key.clone());
            V::default()
        })
    }

    fn current(&mut self) -> Option<&mut V> {
        self.values.get_mut(self.order.front()?)
    }

    /// Moves the current value to the end, or removes it.
    fn advance(&mut self, is_done: impl FnOnce(&V) -> bool) {
        let Some(key) = self.order.pop_front() else { return };
        if is_done(&self.values[&key]) { drop(self.values.remove(&key)) } else { self.order.push_back(key) }
    }

    fn retain(&mut self, mut keep: impl FnMut(&mut V) -> bool) {
        self.values.retain(|_, value| keep(value));
        self.order.retain(|key| self.values.contains_key(key));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The digits of an item are its client, its connection and its place.
    fn queue() -> FairQueue<usize, usize> {
        let mut queue = FairQueue::default();
        [111, 112, 121, 122, 211, 212].into_iter().for_each(|item| queue.push(item / 100, item / 10, item));
        queue
    }

    fn rest(queue: &mut FairQueue<usize, usize>) -> Vec<usize> {
        (0..queue.len()).map(|_| queue.take(|_| Choice::Take).expect("an item")).collect()
    }

    #[test]
    fn clients_take_turns_and_so_do_their_connections() {
        assert_eq!(rest(&mut queue()), [111, 211, 121, 212, 112, 122]);
    }

    #[test]
    fn a_skipped_connection_loses_its_turn_and_a_waiting_one_keeps_it() {
        let mut queue = queue();
        assert_eq!(queue.take(|_| Choice::Skip), None);
        assert_eq!(queue.take(|item| if *item == 111 { Choice::Skip } else { Choice::Wait }), None);
        assert_eq!(rest(&mut queue), [121, 211, 111, 212, 122, 112]);
    }

    #[test]
    fn items_can_leave_out_of_turn() {
        let mut queue = queue();
        assert_eq!(queue.take_last(), Some(122));
        queue.retain(|item| [112, 121].contains(item));
        assert_eq!(rest(&mut queue), [112, 121]);
        assert_eq!(queue.take_last(), None);
    }
}
