//! Queues: order, and each row of their table of guarantees.

use std::pin::pin;

use bytes::Bytes;
use futures_util::future::join_all;
use kvorum_client::recipes::queue::{PopError, PriorityQueue, Queue};
use kvorum_client::{Client, ErrorKind, Result};

use super::tampering::{Fault, STEPS_MIN, Tamperer, assert_waits, compact, drop_after};
use crate::world::{Mode, World, tests_on};

tests_on!(crate::world::ALL_SERVERS => each_value_is_delivered_once_and_in_order, a_dropped_pop_loses_nothing);
tests_on!(crate::world::CURRENT_SERVERS => lost_calls_are_reported, a_waiting_pop_survives_a_compaction);

enum Either {
    Plain(Queue),
    Priority(PriorityQueue),
}

impl Either {
    fn both(client: &Client) -> [Self; 2] {
        [Self::Plain(Queue::new(client, "queue")), Self::Priority(PriorityQueue::new(client, "queue"))]
    }

    async fn push(&self, value: &str) -> Result<()> {
        match self {
            Self::Plain(queue) => queue.push(value).await,
            Self::Priority(queue) => queue.push(value, 7).await,
        }
    }

    async fn pop(&self) -> Result<Bytes, PopError> {
        match self {
            Self::Plain(queue) => queue.pop().await,
            Self::Priority(queue) => queue.pop().await,
        }
    }
}

async fn length(client: &Client) -> i64 {
    client.get("queue/").prefix().await.unwrap().count
}

async fn each_value_is_delivered_once_and_in_order(world: World) {
    let client = &world.client;
    Queue::new(client, "queue2").push("of another queue").await.unwrap();
    for queue in &Either::both(client) {
        let producers = join_all(["a", "b", "c"].map(async |producer| {
            for number in 0..5 {
                queue.push(&format!("{producer}{number}")).await.unwrap();
            }
        }));
        let consumers = join_all([(); 3].map(async |()| {
            let mut values = Vec::new();
            while values.len() < 5 {
                values.push(queue.pop().await.unwrap());
            }
            assert!(b"abc".iter().all(|&producer| values.iter().filter(|value| value[0] == producer).is_sorted()));
            values
        }));
        let values = tokio::join!(producers, consumers).1.concat();
        assert_eq!(values.iter().collect::<std::collections::BTreeSet<_>>().len(), 15);
        assert_eq!(length(client).await, 0);
    }
    client.put("queue/00001/foreign", "").await.unwrap();
    let error = PriorityQueue::new(client, "queue").push("a", 1).await.unwrap_err();
    assert!(error.kind() == ErrorKind::Configuration && error.text().contains("queue/00001/foreign"), "{error}");
}

async fn a_dropped_pop_loses_nothing(world: World) {
    let client = &world.client;
    for queue in Either::both(client) {
        for steps in 0.. {
            queue.push("value").await.unwrap();
            let key = client.get("queue/").prefix().await.unwrap().kvs.remove(0).key;
            if let Some(value) = drop_after(steps, queue.pop()).await {
                assert_eq!(value.unwrap(), "value");
                if steps >= STEPS_MIN {
                    break;
                }
                continue;
            }
            // A value that returns has its old priority.
            if let (Either::Priority(_), Some(again)) = (&queue, client.get("queue/").prefix().await.unwrap().kvs.pop())
            {
                assert_eq!(again.key, key);
            }
            assert_eq!(queue.pop().await.unwrap(), "value");
        }
        assert_eq!(length(client).await, 0);
    }
}

async fn lost_calls_are_reported(world: World) {
    let (tamperer, client) = Tamperer::start(&world);
    for (calls_before_write, queue) in Either::both(&client).into_iter().enumerate() {
        for (fault, added) in [(Fault::LoseRequest, 0), (Fault::LoseAnswer, 1)] {
            tamperer.plan(calls_before_write, fault);
            assert!(queue.push("first").await.unwrap_err().maybe_applied());
            assert_eq!(length(&client).await, added);
        }
        queue.push("second").await.unwrap();
        queue.push("secret").await.unwrap();
        tamperer.plan(1, Fault::DelayRequest);
        assert_eq!(queue.pop().await.unwrap(), "first");
        tamperer.deliver().await;
        tamperer.plan(0, Fault::LoseAnswer);
        assert_eq!(queue.pop().await.unwrap(), "second");
        tamperer.plan(1, Fault::LoseAnswer);
        let failure = queue.pop().await.unwrap_err();
        assert!(failure.error.maybe_applied() && !format!("{failure} {failure:?}").contains("secret"));
        assert_eq!((failure.in_doubt.unwrap(), length(&client).await), ("secret".into(), 0));
    }
}

async fn a_waiting_pop_survives_a_compaction(world: World) {
    let direct = Client::connect(world.direct_url()).await.unwrap();
    let queue = Queue::new(&world.client, "queue");
    let mut popping = pin!(queue.pop());
    assert_waits(&world.client, &mut popping, async {}).await;
    world.proxy.set(Mode::Cut);
    Queue::new(&direct, "queue").push("value").await.unwrap();
    compact(&direct).await;
    world.proxy.set(Mode::Pass);
    assert_eq!(popping.await.unwrap(), "value");
}
