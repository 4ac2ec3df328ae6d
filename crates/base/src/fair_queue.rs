//! A queue in which clients take turns, and the connections of each client. A flood of one client then delays another
//! by one item, however many connections the flood has.
//!
//! Clients behind a proxy share an address, so a quiet connection must also pass a thousand busy ones of its own
//! client. As in FQ-CoDel (RFC 8290), a connection keeps its place for one round after its last item. One that had no
//! place is a *newcomer*, and does not wait for the round. Newcomers get every second turn, so they starve nobody.

use std::collections::{BTreeMap, VecDeque};

/// Beyond this many newcomers, the oldest waits for the round after all. A flood begins with many of them.
const NEWCOMERS_MAX: usize = 4;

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
        self.take_from(|connections| {
            connections.offer(|items| match items.front().map(&mut choose) {
                Some(Choice::Skip) => Turn::Skipped,
                Some(Choice::Wait) => Turn::Kept,
                Some(Choice::Take) | None => items.pop_front().map_or(Turn::Idle, Turn::Used),
            })
        })
    }

    /// Takes the item that is last in line among those of the client whose turn it is.
    pub fn take_last(&mut self) -> Option<T> {
        self.take_from(|Rotation { regulars, newcomers, values, .. }| {
            let mut newest_first = regulars.iter().chain(&*newcomers).rev();
            newest_first.find_map(|connection| values.get_mut(connection)?.pop_back()).map_or(Turn::Idle, Turn::Used)
        })
    }

    /// Takes the oldest item of the given connection, even if other connections are ahead of it in the queue.
    pub fn take_of(&mut self, client: &Client, connection: usize) -> Option<T> {
        let item = self.clients.values.get_mut(client)?.values.get_mut(&connection)?.pop_front()?;
        self.len -= 1;
        Some(item)
    }

    /// Removes the items that `keep` rejects. A connection that loses all its items loses its place too.
    pub fn retain(&mut self, mut keep: impl FnMut(&T) -> bool) {
        self.len = 0;
        self.clients.retain(|connections| {
            connections.retain(|items| {
                let was_idle = items.is_empty();
                items.retain(&mut keep);
                self.len += items.len();
                was_idle || !items.is_empty()
            });
            !connections.values.is_empty()
        });
    }

    fn take_from(&mut self, take: impl FnMut(&mut Rotation<usize, VecDeque<T>>) -> Turn<T>) -> Option<T> {
        let Turn::Used(item) = self.clients.offer(take) else { return None };
        self.len -= 1;
        if self.is_empty() {
            *self = Self::default();
        }
        Some(item)
    }
}

/// What a client or a connection did with its turn.
enum Turn<T> {
    Used(T),
    Skipped,
    Kept,
    /// It has no item, and loses its place.
    Idle,
}

/// Values that take turns.
struct Rotation<K, V> {
    regulars: VecDeque<K>,
    newcomers: VecDeque<K>,
    /// Whether the last turn went to a newcomer ahead of the regulars.
    were_regulars_passed: bool,
    values: BTreeMap<K, V>,
}

impl<K, V> Default for Rotation<K, V> {
    fn default() -> Self {
        let (regulars, newcomers, values) = Default::default();
        Self { regulars, newcomers, were_regulars_passed: false, values }
    }
}

impl<K: Clone + Ord, V: Default> Rotation<K, V> {
    fn join(&mut self, key: K) -> &mut V {
        self.values.entry(key).or_insert_with_key(|key| {
            if self.newcomers.len() == NEWCOMERS_MAX {
                self.regulars.extend(self.newcomers.pop_front());
            }
            self.newcomers.push_back(key.clone());
            V::default()
        })
    }

    /// Offers the turn to each value once, until one uses or keeps it.
    fn offer<T>(&mut self, mut take: impl FnMut(&mut V) -> Turn<T>) -> Turn<T> {
        for _ in 0..self.values.len() {
            let is_newcomer = self.regulars.is_empty() || !(self.were_regulars_passed || self.newcomers.is_empty());
            let line = if is_newcomer { &mut self.newcomers } else { &mut self.regulars };
            let key = line.pop_front().expect("each value has a place");

            match take(self.values.get_mut(&key).expect("each place has a value")) {
                Turn::Used(item) => {
                    self.were_regulars_passed = is_newcomer && !self.regulars.is_empty();
                    self.regulars.push_back(key);
                    return Turn::Used(item);
                }
                Turn::Kept => {
                    line.push_front(key);
                    return Turn::Kept;
                }
                Turn::Skipped => {
                    self.were_regulars_passed = false;
                    self.regulars.push_back(key);
                }
                Turn::Idle => drop(self.values.remove(&key)),
            }
        }
        if self.values.is_empty() { Turn::Idle } else { Turn::Skipped }
    }

    fn retain(&mut self, mut keep: impl FnMut(&mut V) -> bool) {
        self.values.retain(|_, value| keep(value));
        self.regulars.retain(|key| self.values.contains_key(key));
        self.newcomers.retain(|key| self.values.contains_key(key));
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

    /// Serves one item, whose connection sends its next one at once.
    fn serve_and_repeat(queue: &mut FairQueue<usize, usize>) -> usize {
        let connection = queue.take(|_| Choice::Take).expect("an item");
        queue.retain(|_| true);
        queue.push(0, connection, connection);
        connection
    }

    /// A hundred connections of one client, each of which has had some turns.
    fn flood() -> FairQueue<usize, usize> {
        let mut queue = FairQueue::default();
        (0..100).for_each(|connection| queue.push(0, connection, connection));
        for _ in 0..300 {
            serve_and_repeat(&mut queue);
        }
        queue
    }

    #[test]
    fn a_quiet_connection_passes_the_busy_ones_of_its_client_once_a_round() {
        let mut queue = flood();
        queue.push(0, 777, 777);
        let turns = Vec::from_iter((0..203).filter(|_| serve_and_repeat(&mut queue) == 777));
        assert_eq!(turns, [0, 101, 202]);
    }

    #[test]
    fn a_quiet_connection_passes_a_flood_that_has_just_begun() {
        let mut queue = FairQueue::default();
        (0..100).for_each(|connection| queue.push(0, connection, connection));
        queue.push(0, 777, 777);
        assert_eq!(rest(&mut queue).iter().position(|connection| *connection == 777), Some(2 * (NEWCOMERS_MAX - 1)));
    }

    #[test]
    fn a_flood_of_new_connections_gets_only_every_second_turn() {
        let mut queue = flood();
        let served = (1_000..1_200).filter_map(|connection| {
            queue.push(0, connection, connection);
            queue.take(|_| Choice::Take)
        });
        assert_eq!(served.filter(|connection| *connection < 100).count(), 100);
    }

    #[test]
    fn every_connection_is_offered_its_turn_however_many_are_skipped() {
        for wanted in [0, 99, 1_001, 1_999] {
            let mut queue = flood();
            (1_000..2_000).for_each(|connection| queue.push(0, connection, connection));
            serve_and_repeat(&mut queue);
            assert_eq!(queue.take(|item| if *item == wanted { Choice::Take } else { Choice::Skip }), Some(wanted));
        }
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
