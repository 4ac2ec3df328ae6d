import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Election;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.auth.Permission;
import io.etcd.jetcd.election.LeaderKey;
import io.etcd.jetcd.election.LeaderResponse;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.CompactOption;
import io.etcd.jetcd.options.DeleteOption;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.LeaseOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchResponse;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.grpc.stub.StreamObserver;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/**
 * Makes the calls of the Java client and prints every response and error, without the identifiers that a server
 * chooses.
 *
 * <p>usage: java Calls.java http://127.0.0.1:2379     (a new server without data)
 */
public final class Calls {
    private static final long STEP_SECONDS_MAX = 30;

    /** Lease identifiers in the order in which the server chose them. */
    private static final List<Long> leases = new ArrayList<>();

    public static void main(String[] arguments) throws Exception {
        String endpoint = arguments[0];
        try (Client client = Client.builder().endpoints(endpoint).build()) {
            keys(client);
            watches(client);
            leases(client);
            locks(client);
            elections(client);
            auth(client, endpoint);
        }
        System.out.println("end");
        // Threads of the client's pools may still run.
        System.exit(0);
    }

    private static void keys(Client client) throws Exception {
        var kv = client.getKVClient();
        print("put", kv.put(bytes("a"), bytes("1")));
        print("put, previous", kv.put(bytes("a"), bytes("2"), PutOption.builder().withPrevKV().build()));
        print("put, unknown lease", kv.put(bytes("a"), bytes("3"), PutOption.builder().withLeaseId(7).build()));
        print("put, empty key", kv.put(bytes(""), bytes("3")));
        print("get", kv.get(bytes("a")));
        print("get, absent", kv.get(bytes("none")));
        for (int i = 0; i < 5; i++) {
            kv.put(bytes("list/" + i), bytes("" + (9 - i))).get();
        }
        var prefix = GetOption.builder().isPrefix(true);
        print("get, prefix", kv.get(bytes("list/"), prefix.build()));
        print("get, sorted", kv.get(bytes("list/"), prefix.withSortField(GetOption.SortTarget.VALUE)
            .withSortOrder(GetOption.SortOrder.DESCEND).withLimit(2).build()));
        print("get, count", kv.get(bytes("list/"), GetOption.builder().isPrefix(true).withCountOnly(true).build()));
        print("get, future", kv.get(bytes("a"), GetOption.builder().withRevision(1000).build()));
        var compare = new Cmp(bytes("a"), Cmp.Op.EQUAL, CmpTarget.value(bytes("2")));
        var put = Op.put(bytes("a"), bytes("4"), PutOption.DEFAULT);
        var get = Op.get(bytes("a"), GetOption.DEFAULT);
        print("txn, true", kv.txn().If(compare).Then(put, get).Else(get).commit());
        print("txn, false", kv.txn().If(compare).Then(put).Else(get, Op.txn(null, new Op[] {get}, null)).commit());
        print("txn, duplicate key", kv.txn().Then(put, put).commit());
        print("delete", kv.delete(bytes("list/"), DeleteOption.builder().isPrefix(true).withPrevKV(true).build()));
        print("compact", kv.compact(5, CompactOption.builder().withCompactPhysical(true).build()));
        print("compact again", kv.compact(5));
        print("get, compacted", kv.get(bytes("a"), GetOption.builder().withRevision(2).build()));
    }

    private static void watches(Client client) throws Exception {
        var kv = client.getKVClient();
        var watch = client.getWatchClient();
        List<Watched> all = new ArrayList<>();
        var options = WatchOption.builder().withCreateNotify(true);
        for (int i = 0; i < 3; i++) {
            all.add(new Watched(watch, bytes("watched"), options.withPrevKV(true)));
        }
        all.add(new Watched(watch, bytes("w"), options.withPrevKV(false).isPrefix(true).withNoPut(true)));
        for (var one : all) {
            one.next("watch created");
        }
        kv.put(bytes("watched"), bytes("1")).get();
        kv.put(bytes("watched"), bytes("2")).get();
        kv.delete(bytes("watched")).get();
        for (var one : all.subList(0, 3)) {
            one.next("watch: first put");
            one.next("watch: second put");
            one.next("watch: delete");
        }
        all.get(3).next("watch: only deletes");
        all.get(0).watcher.close();
        kv.put(bytes("watched"), bytes("3")).get();
        all.get(1).next("watch: after another was closed");
        all.get(1).watcher.requestProgress();
        all.get(1).next("watch: progress");
        all.get(0).next("watch: closed");

        long now = kv.get(bytes("watched")).get().getHeader().getRevision();
        var past = new Watched(watch, bytes("watched"), WatchOption.builder().withRevision(now - 1));
        past.next("watch: from the past");
        var compacted = new Watched(watch, bytes("watched"), WatchOption.builder().withRevision(1));
        compacted.next("watch: compacted");
        for (var one : all) {
            one.watcher.close();
        }
        past.watcher.close();
    }

    private static void leases(Client client) throws Exception {
        var lease = client.getLeaseClient();
        long id = grant(client, 60);
        client.getKVClient().put(bytes("leased"), bytes("1"), PutOption.builder().withLeaseId(id).build()).get();
        print("time to live", lease.timeToLive(id, LeaseOption.builder().withAttachedKeys().build()));
        print("keep alive once", lease.keepAliveOnce(id));
        BlockingQueue<String> renewals = new LinkedBlockingQueue<>();
        var keeper = lease.keepAlive(id, new Queue<>(renewals));
        System.out.println("keep alive: " + next(renewals));
        keeper.close();
        print("revoke", lease.revoke(id));
        print("revoke again", lease.revoke(id));
        print("time to live, revoked", lease.timeToLive(id, LeaseOption.DEFAULT));
        print("keep alive once, revoked", lease.keepAliveOnce(id));
        print("get, revoked", client.getKVClient().get(bytes("leased")));
    }

    private static void locks(Client client) throws Exception {
        var lock = client.getLockClient();
        long first = grant(client, 60);
        long second = grant(client, 60);
        var held = lock.lock(bytes("lock"), first).get(STEP_SECONDS_MAX, TimeUnit.SECONDS);
        print("lock", CompletableFuture.completedFuture(held));
        print("lock, held by the same lease", lock.lock(bytes("lock"), first));
        var waiting = lock.lock(bytes("lock"), second);
        waitForKeys(client, "lock/", 2);
        System.out.println("second lock is granted: " + waiting.isDone());
        print("unlock", lock.unlock(held.getKey()));
        print("second lock", waiting);
        print("unlock, no longer held", lock.unlock(held.getKey()));
        var third = lock.lock(bytes("lock"), first);
        waitForKeys(client, "lock/", 2);
        print("revoke the holder's lease", client.getLeaseClient().revoke(second));
        print("lock after a revoked lease", third);
        print("lock, unknown lease", lock.lock(bytes("lock"), 7));
        print("unlock, empty key", lock.unlock(bytes("")));
        print("lock, empty name", lock.lock(bytes(""), first));
        print("revoke", client.getLeaseClient().revoke(first));
    }

    private static void elections(Client client) throws Exception {
        var election = client.getElectionClient();
        long first = grant(client, 60);
        long second = grant(client, 60);
        print("leader, none", election.leader(bytes("election")));
        BlockingQueue<String> observed = new LinkedBlockingQueue<>();
        election.observe(bytes("election"), new Election.Listener() {
            @Override public void onNext(LeaderResponse response) {
                observed.add(response.getKv().getValue().toString());
            }

            @Override public void onError(Throwable error) {
                observed.add(describe(error));
            }

            @Override public void onCompleted() {
                observed.add("completed");
            }
        });
        var campaign = election.campaign(bytes("election"), first, bytes("one"))
            .get(STEP_SECONDS_MAX, TimeUnit.SECONDS);
        print("campaign", CompletableFuture.completedFuture(campaign));
        System.out.println("observe: " + next(observed));
        print("leader", election.leader(bytes("election")));
        var waiting = election.campaign(bytes("election"), second, bytes("two"));
        waitForKeys(client, "election/", 2);
        System.out.println("second campaign is won: " + waiting.isDone());
        print("proclaim", election.proclaim(campaign.getLeader(), bytes("changed")));
        System.out.println("observe: " + next(observed));
        print("resign", election.resign(campaign.getLeader()));
        print("second campaign", waiting);
        System.out.println("observe: " + next(observed));
        print("proclaim, not the leader", election.proclaim(campaign.getLeader(), bytes("again")));
        print("resign, not the leader", election.resign(campaign.getLeader()));
        var unknown = new LeaderKey(bytes("election"), bytes("election/1"), 3, first);
        print("proclaim, unknown key", election.proclaim(unknown, bytes("again")));
        print("campaign, unknown lease", election.campaign(bytes("election"), 7, bytes("three")));
        print("revoke", client.getLeaseClient().revoke(second));
        print("leader, revoked", election.leader(bytes("election")));
    }

    private static void auth(Client client, String endpoint) throws Exception {
        var auth = client.getAuthClient();
        print("enable without root", auth.authEnable());
        print("add user", auth.userAdd(bytes("root"), bytes("secret")));
        print("add user again", auth.userAdd(bytes("root"), bytes("secret")));
        print("add role", auth.roleAdd(bytes("root")));
        print("grant role", auth.userGrantRole(bytes("root"), bytes("root")));
        print("add user", auth.userAdd(bytes("reader"), bytes("old")));
        print("add role", auth.roleAdd(bytes("read")));
        print("grant permission",
            auth.roleGrantPermission(bytes("read"), bytes("a"), bytes("b"), Permission.Type.READ));
        print("grant role", auth.userGrantRole(bytes("reader"), bytes("read")));
        print("grant unknown role", auth.userGrantRole(bytes("reader"), bytes("none")));
        print("change password", auth.userChangePassword(bytes("reader"), bytes("new")));
        print("get role", auth.roleGet(bytes("read")));
        print("get user", auth.userGet(bytes("reader")));
        print("enable", auth.authEnable());
        print("without a user", client.getKVClient().get(bytes("a")));
        try (Client reader = user(endpoint, "reader", "new"); Client root = user(endpoint, "root", "secret");
            Client wrong = user(endpoint, "reader", "old")) {
            print("reader gets", reader.getKVClient().get(bytes("a")));
            print("reader gets another key", reader.getKVClient().get(bytes("c")));
            print("reader puts", reader.getKVClient().put(bytes("a"), bytes("5")));
            print("reader locks", reader.getLockClient().lock(bytes("lock"), 7));
            print("reader lists users", reader.getAuthClient().userList());
            new Watched(reader.getWatchClient(), bytes("c"), WatchOption.builder()).next("reader watches another key");
            print("wrong password", wrong.getKVClient().get(bytes("a")));
            // The client has a token for the old revision of users and roles, and must get a new one.
            print("root adds a permission", root.getAuthClient()
                .roleGrantPermission(bytes("read"), bytes("c"), bytes("d"), Permission.Type.READWRITE));
            print("reader gets another key", reader.getKVClient().get(bytes("c")));
            var options = WatchOption.builder().withCreateNotify(true);
            var watched = new Watched(reader.getWatchClient(), bytes("c"), options);
            watched.next("reader watches");
            print("reader puts", reader.getKVClient().put(bytes("c"), bytes("6")));
            watched.next("reader's watch");
            var permission = root.getAuthClient().roleRevokePermission(bytes("read"), bytes("c"), bytes("d"));
            print("root revokes a permission", permission);
            print("reader puts", reader.getKVClient().put(bytes("c"), bytes("7")));
            print("root revokes a role", root.getAuthClient().userRevokeRole(bytes("reader"), bytes("read")));
            print("root lists users", root.getAuthClient().userList());
            print("root lists roles", root.getAuthClient().roleList());
            print("root deletes a role", root.getAuthClient().roleDelete(bytes("read")));
            print("root deletes a user", root.getAuthClient().userDelete(bytes("reader")));
            print("root disables", root.getAuthClient().authDisable());
        }
        print("without a user", client.getKVClient().get(bytes("a")));
    }

    private static Client user(String endpoint, String name, String password) {
        return Client.builder().endpoints(endpoint).user(bytes(name)).password(bytes(password)).build();
    }

    private static long grant(Client client, long seconds) throws Exception {
        var granted = client.getLeaseClient().grant(seconds).get(STEP_SECONDS_MAX, TimeUnit.SECONDS);
        leases.add(granted.getID());
        print("grant", CompletableFuture.completedFuture(granted));
        return granted.getID();
    }

    /** Waits until a call that does not return yet has written its key. */
    private static void waitForKeys(Client client, String prefix, long count) throws Exception {
        var option = GetOption.builder().isPrefix(true).withCountOnly(true).build();
        while (client.getKVClient().get(bytes(prefix), option).get().getCount() != count) {
            TimeUnit.MILLISECONDS.sleep(10);
        }
    }

    /** A watch whose responses are read one after another. */
    private static final class Watched {
        final BlockingQueue<String> received = new LinkedBlockingQueue<>();
        final Watch.Watcher watcher;

        Watched(Watch client, ByteSequence key, WatchOption.Builder option) {
            watcher = client.watch(key, option.build(), new Watch.Listener() {
                @Override public void onNext(WatchResponse response) {
                    if (response.getEvents().isEmpty()) {
                        received.add(response.toString());
                    }
                    // Events may arrive together or one by one.
                    for (var event : response.getEvents()) {
                        var kv = event.getKeyValue();
                        received.add(event.getEventType() + " " + kv.getKey() + "=" + kv.getValue() + " version "
                            + kv.getVersion() + " modified " + kv.getModRevision() + " created "
                            + kv.getCreateRevision() + " before " + event.getPrevKV().getValue());
                    }
                }

                @Override public void onError(Throwable error) {
                    received.add(describe(error));
                }

                @Override public void onCompleted() {
                    received.add("completed");
                }
            });
        }

        void next(String step) throws Exception {
            System.out.println(step + ": " + Calls.next(received));
        }
    }

    private record Queue<T>(BlockingQueue<String> received) implements StreamObserver<T> {
        @Override public void onNext(T response) {
            received.add(response.toString());
        }

        @Override public void onError(Throwable error) {
            received.add(describe(error));
        }

        @Override public void onCompleted() {
            received.add("completed");
        }
    }

    private static String next(BlockingQueue<String> received) throws Exception {
        String text = received.poll(STEP_SECONDS_MAX, TimeUnit.SECONDS);
        return text == null ? "nothing" : neutral(text);
    }

    private static void print(String step, CompletableFuture<?> response) throws Exception {
        String text;
        try {
            text = response.get(STEP_SECONDS_MAX, TimeUnit.SECONDS).toString();
        } catch (TimeoutException timeout) {
            text = "no response";
        } catch (Exception error) {
            text = describe(error);
        }
        System.out.println(step + ": " + neutral(text));
    }

    private static String describe(Throwable error) {
        for (Throwable cause = error; cause != null; cause = cause.getCause()) {
            if (cause instanceof StatusRuntimeException) {
                Status status = ((StatusRuntimeException) cause).getStatus();
                return status.getCode() + " " + status.getDescription();
            }
        }
        return error.toString();
    }

    /** Replaces what differs from server to server, and the rest of a lease's minute. */
    private static String neutral(String text) {
        text = text.replaceAll("(cluster_id|member_id|raft_term): -?\\d+", "$1");
        text = text.replaceAll("\\bTTL: [45]\\d\\b", "TTL: <60").replaceAll("\\s+", " ").strip();
        for (int i = 0; i < leases.size(); i++) {
            long id = leases.get(i);
            text = text.replace(Long.toString(id), "lease" + i).replace(Long.toHexString(id), "lease" + i);
        }
        return text;
    }

    private static ByteSequence bytes(String text) {
        return ByteSequence.from(text, StandardCharsets.UTF_8);
    }

    private Calls() {}
}
