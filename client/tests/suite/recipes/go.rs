//! Our recipes and those of Go's client (`tests/clients/go/cmd/recipes`) share locks, barriers and queues.

use std::io::{BufRead, BufReader, Lines, Write};
use std::pin::pin;
use std::process::{Child, ChildStdout, Command, Stdio};

use kvorum_client::recipes::barrier::{Barrier, DoubleBarrier};
use kvorum_client::recipes::queue::{PriorityQueue, Queue};
use kvorum_client::recipes::rwlock::RwLock;
use kvorum_client::recipes::session::Session;
use kvorum_client::{Client, ErrorKind, Header};
use kvorum_testkit::tools;

use super::tampering::{assert_waits, lasting, until_keys};
use crate::world::{ALL_SERVERS, run_on};

#[test]
#[ignore = "needs Go and etcd"]
fn recipes_work_with_those_of_go() {
    let Some(program) = &tools::or_skip(tools::go_program("recipes")) else { return };
    run_on(ALL_SERVERS, &[], |world| async move {
        let mut command = Command::new(program);
        let mut child = command.arg(world.direct_url()).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let lines = Some(BufReader::new(child.stdout.take().unwrap()).lines());
        let go = &mut Go { child, lines, client: world.client.clone() };
        let session = lasting(&world.client).await;
        locks(go, &session).await;
        barriers(go, &world.client).await;
        double_barriers(go, &session).await;
        queues(go, &world.client).await;
    });
}

struct Go {
    child: Child,
    /// None during a read.
    lines: Option<Lines<BufReader<ChildStdout>>>,
    client: Client,
}

impl Go {
    fn send(&mut self, call: &str) {
        writeln!(self.child.stdin.as_mut().unwrap(), "{call}").unwrap();
    }

    /// The result of the oldest call, and a revision that was read right after it.
    async fn answer(&mut self) -> (String, i64) {
        let mut lines = self.lines.take().unwrap();
        let (line, lines) = tokio::task::spawn_blocking(move || (lines.next(), lines)).await.unwrap();
        self.lines = Some(lines);
        let line = line.expect("the program runs").unwrap();
        let (revision, result) = line.split_once(' ').unwrap();
        (result.to_owned(), revision.parse().unwrap())
    }

    async fn call(&mut self, call: &str) -> String {
        self.send(call);
        self.answer().await.0
    }

    /// Checks that the call that was sent ends only after `release` has begun.
    async fn assert_waits_for<T>(&mut self, release: impl Future<Output = T>) -> T {
        let mut blocked_until = 0;
        for _ in 0..5 {
            blocked_until = self.client.put("unrelated", "").await.unwrap().revision();
        }
        let (released, (result, revision)) = tokio::join!(release, self.answer());
        assert!(result == "ok" && revision >= blocked_until, "{result} at {revision}, before {blocked_until}");
        released
    }
}

impl Drop for Go {
    fn drop(&mut self) {
        drop((self.child.kill(), self.child.wait()));
    }
}

async fn locks(go: &mut Go, session: &Session) {
    let client = session.client();
    let lock = RwLock::new(session, "lock");
    let acquire = async |kind| if kind == "read" { lock.read().await } else { lock.write().await };
    for (ours, theirs) in [("write", "write"), ("write", "read"), ("read", "write")] {
        let held = acquire(ours).await.unwrap();
        go.send(theirs);
        until_keys(client, "lock/", 2).await;
        go.assert_waits_for(held.unlock()).await.unwrap();
        let mut waiting = pin!(acquire(ours));
        assert_waits(client, &mut waiting, until_keys(client, "lock/", 2)).await;
        assert_eq!(go.call("unlock").await, "ok");
        waiting.await.unwrap().unlock().await.unwrap();
    }
    let _before = lock.read().await.unwrap();
    assert_eq!(go.call("read").await, "ok");
    let _after = lock.read().await.unwrap();
}

async fn barriers(go: &mut Go, client: &Client) {
    let barrier = Barrier::new(client, "barrier");
    assert!(barrier.hold().await.unwrap());
    assert_eq!(go.call("hold").await, "key already exists");
    go.send("wait");
    go.assert_waits_for(barrier.release()).await.unwrap();
    assert_eq!(go.call("hold").await, "ok");
    let mut waiting = pin!(barrier.wait());
    assert_waits(client, &mut waiting, async {}).await;
    assert_eq!(go.call("release").await, "ok");
    waiting.await.unwrap();
}

async fn double_barriers(go: &mut Go, session: &Session) {
    let client = session.client();
    let barrier = DoubleBarrier::new(session, "double", 2);
    for (go_enters_first, go_leaves_first) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut entering = pin!(barrier.enter());
        let participant = if go_enters_first {
            go.send("enter");
            until_keys(client, "double/waiters/", 1).await;
            go.assert_waits_for(entering).await.unwrap()
        } else {
            assert_waits(client, &mut entering, until_keys(client, "double/waiters/", 1)).await;
            assert_eq!(go.call("enter").await, "ok");
            entering.await.unwrap()
        };
        assert_eq!(barrier.enter().await.err().unwrap().kind(), ErrorKind::BarrierFull);
        let mut leaving = pin!(participant.leave());
        if go_leaves_first {
            go.send("leave");
            go.assert_waits_for(leaving).await.unwrap();
        } else {
            assert_waits(client, &mut leaving, until_keys(client, "double/waiters/", 1)).await;
            assert_eq!(go.call("leave").await, "ok");
            leaving.await.unwrap();
        }
        assert_eq!(client.get("double/").prefix().await.unwrap().count, 0);
    }
    let _both = tokio::try_join!(barrier.enter(), barrier.enter()).unwrap();
    assert_eq!(go.call("enter").await, "too many clients");
}

async fn queues(go: &mut Go, client: &Client) {
    let queue = Queue::new(client, "queue");
    let priorities = PriorityQueue::new(client, "priorities");
    queue.push("a").await.unwrap();
    assert_eq!([go.call("push b").await, go.call("push c").await], ["ok"; 2]);
    queue.push("d").await.unwrap();
    assert_eq!(go.call("pop").await, "a");
    assert_eq!(queue.pop().await.unwrap(), "b");
    assert_eq!([go.call("pop").await, go.call("pop").await], ["c", "d"]);

    priorities.push("f", u16::MAX).await.unwrap();
    priorities.push("c", 10).await.unwrap();
    assert_eq!([go.call("push-priority 10 d").await, go.call("push-priority 9 a").await], ["ok"; 2]);
    priorities.push("e", 10).await.unwrap();
    priorities.push("b", 9).await.unwrap();
    for [ours, theirs] in [["a", "b"], ["c", "d"], ["e", "f"]] {
        assert_eq!(priorities.pop().await.unwrap(), ours);
        assert_eq!(go.call("pop-priority").await, theirs);
    }

    // Producers that race for the next number overwrite no entry.
    (0..10).for_each(|_| go.send("push-priority 1 theirs"));
    for _ in 0..10 {
        priorities.push("ours", 1).await.unwrap();
    }
    for _ in 0..10 {
        assert_eq!(go.answer().await.0, "ok");
    }
    assert_eq!(client.get("priorities/").prefix().await.unwrap().count, 20);
}
