// Exercises jetcd: everything that programs do with one member, with each answer checked.
//
//   java -cp JARS Client.java http://127.0.0.1:2379
//
// TLS and users are used if ETCD_CA, ETCD_CERT, ETCD_KEY, ETCD_USER and ETCD_PASSWORD are set.

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.KeyValue;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.auth.Permission;
import io.etcd.jetcd.election.LeaderKey;
import io.etcd.jetcd.election.LeaderResponse;
import io.etcd.jetcd.election.NoLeaderException;
import io.etcd.jetcd.Election;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.DeleteOption;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.LeaseOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.CloseableClient;
import io.etcd.jetcd.support.Observers;
import io.etcd.jetcd.watch.WatchEvent;
import java.io.File;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

class Client {
    interface Step {
        void run(io.etcd.jetcd.Client client) throws Exception;
    }

    static void check(boolean ok, Object what) {
        if (!ok) {
            throw new AssertionError(what);
        }
    }

    static ByteSequence bytes(String text) {
        return ByteSequence.from(text, StandardCharsets.UTF_8);
    }

    /** An answer, which must come soon. */
    static <T> T done(CompletableFuture<T> answer) throws Exception {
        return answer.get(10, TimeUnit.SECONDS);
    }

    static <T> T next(BlockingQueue<T> queue) throws Exception {
        T next = queue.poll(10, TimeUnit.SECONDS);
        check(next != null, "nothing comes");
        return next;
    }

    static io.etcd.jetcd.Client connect(String endpoint, String password) throws Exception {
        var builder = io.etcd.jetcd.Client.builder().endpoints(endpoint);
        if (System.getenv("ETCD_CA") != null) {
            File ca = new File(System.getenv("ETCD_CA"));
            File cert = new File(System.getenv("ETCD_CERT"));
            File key = new File(System.getenv("ETCD_KEY"));
            builder.sslContext(context -> context.trustManager(ca).keyManager(cert, key));
            builder.user(bytes(System.getenv("ETCD_USER"))).password(bytes(password));
        }
        return builder.build();
    }

    static void keys(io.etcd.jetcd.Client client) throws Exception {
        var kv = client.getKVClient();
        done(kv.put(bytes("k/1"), bytes("one")));
        var put = done(kv.put(bytes("k/1"), bytes("uno"), PutOption.builder().withPrevKV().build()));
        check(put.getPrevKv().getValue().equals(bytes("one")), put);
        for (String name : List.of("k/2", "k/3", "k/4")) {
            done(kv.put(bytes(name), bytes(name.toUpperCase())));
        }
        KeyValue one = done(kv.get(bytes("k/1"))).getKvs().get(0);
        check(one.getValue().equals(bytes("uno")) && one.getVersion() == 2, one);
        var descending = GetOption.builder().isPrefix(true).withSortField(GetOption.SortTarget.KEY)
            .withSortOrder(GetOption.SortOrder.DESCEND).withLimit(2).build();
        var range = done(kv.get(bytes("k/"), descending));
        check(range.getCount() == 4 && range.isMore() && range.getKvs().get(1).getKey().equals(bytes("k/3")), range);
        check(done(kv.delete(bytes("k/2"))).getDeleted() == 1, "delete");
        check(done(kv.delete(bytes("k/"), DeleteOption.builder().isPrefix(true).build())).getDeleted() == 3, "prefix");
        check(done(kv.get(bytes("k/1"))).getKvs().isEmpty(), "a deleted key");
        ByteSequence big = bytes("b".repeat(1 << 20));
        done(kv.put(bytes("big"), big));
        check(done(kv.get(bytes("big"))).getKvs().get(0).getValue().equals(big), "a large value");
    }

    static void txn(io.etcd.jetcd.Client client) throws Exception {
        var kv = client.getKVClient();
        Cmp absent = new Cmp(bytes("t/a"), Cmp.Op.EQUAL, CmpTarget.version(0));
        Op put = Op.put(bytes("t/a"), bytes("1"), PutOption.DEFAULT);
        Op get = Op.get(bytes("t/a"), GetOption.DEFAULT);
        check(done(kv.txn().If(absent).Then(put, get).Else(get).commit()).isSucceeded(), "the first one");
        var second = done(kv.txn().If(absent).Then(put).Else(get).commit());
        check(!second.isSucceeded(), second);
        check(second.getGetResponses().get(0).getKvs().get(0).getValue().equals(bytes("1")), second);
    }

    static void watch(io.etcd.jetcd.Client client) throws Exception {
        var kv = client.getKVClient();
        long start = done(kv.put(bytes("w/00"), bytes("before"))).getHeader().getRevision();
        BlockingQueue<WatchEvent> events = new LinkedBlockingQueue<>();
        var options = WatchOption.builder().isPrefix(true).withRevision(start).withPrevKV(true).build();
        Watch.Watcher watcher =
            client.getWatchClient().watch(bytes("w/"), options, Watch.listener(answer -> events.addAll(answer.getEvents())));
        check(next(events).getKeyValue().getValue().equals(bytes("before")), "what was before");
        for (int i = 0; i < 30; i++) {
            done(kv.put(bytes(String.format("w/%02d", i)), bytes("x")));
        }
        done(kv.delete(bytes("w/07")));
        for (int i = 0; i < 30; i++) {
            check(next(events).getKeyValue().getKey().equals(bytes(String.format("w/%02d", i))), i);
        }
        WatchEvent last = next(events);
        check(last.getEventType() == WatchEvent.EventType.DELETE && last.getPrevKV().getValue().equals(bytes("x")), last);
        watcher.close();
    }

    static void lease(io.etcd.jetcd.Client client) throws Exception {
        var kv = client.getKVClient();
        var leases = client.getLeaseClient();
        long kept = done(leases.grant(3)).getID();
        long lost = done(leases.grant(2)).getID();
        done(kv.put(bytes("l/kept"), bytes("x"), PutOption.builder().withLeaseId(kept).build()));
        done(kv.put(bytes("l/lost"), bytes("x"), PutOption.builder().withLeaseId(lost).build()));
        BlockingQueue<LeaseKeepAliveResponse> answers = new LinkedBlockingQueue<>();
        CloseableClient alive = leases.keepAlive(kept, Observers.observer(answers::add));
        for (int i = 0; i < 4; i++) {
            check(next(answers).getTTL() == 3, "keepalive");
        }
        for (int i = 0; !done(kv.get(bytes("l/lost"))).getKvs().isEmpty(); i++) {
            check(i < 100, "a lease that nobody renews runs out");
            Thread.sleep(100);
        }
        var left = done(leases.timeToLive(kept, LeaseOption.builder().withAttachedKeys().build()));
        check(left.getGrantedTTL() == 3 && left.getKeys().equals(List.of(bytes("l/kept"))), left);
        alive.close();
        check(done(leases.keepAliveOnce(kept)).getTTL() == 3, "once");
        done(leases.revoke(kept));
        check(done(kv.get(bytes("l/kept"))).getKvs().isEmpty(), "the key goes with its lease");
    }

    static void lock(io.etcd.jetcd.Client client) throws Exception {
        var locks = client.getLockClient();
        long[] leases = {done(client.getLeaseClient().grant(20)).getID(), done(client.getLeaseClient().grant(20)).getID()};
        ByteSequence first = done(locks.lock(bytes("one"), leases[0])).getKey();
        check(first.toString().startsWith("one/"), first);
        var second = locks.lock(bytes("one"), leases[1]);
        try {
            second.get(300, TimeUnit.MILLISECONDS);
            check(false, "two holders");
        } catch (TimeoutException expected) {
            done(locks.unlock(first));
        }
        done(locks.unlock(done(second).getKey()));
    }

    static void election(io.etcd.jetcd.Client client) throws Exception {
        var votes = client.getElectionClient();
        ByteSequence name = bytes("vote");
        long[] leases = {done(client.getLeaseClient().grant(20)).getID(), done(client.getLeaseClient().grant(20)).getID()};
        LeaderKey first = done(votes.campaign(name, leases[0], bytes("first"))).getLeader();
        BlockingQueue<LeaderResponse> seen = new LinkedBlockingQueue<>();
        votes.observe(name, new Election.Listener() {
            public void onNext(LeaderResponse answer) {
                seen.add(answer);
            }

            public void onError(Throwable error) {}

            public void onCompleted() {}
        });
        check(next(seen).getKv().getValue().equals(bytes("first")), "observed");
        var second = votes.campaign(name, leases[1], bytes("second"));
        done(votes.proclaim(first, bytes("still first")));
        check(next(seen).getKv().getValue().equals(bytes("still first")), "proclaimed");
        check(done(votes.leader(name)).getKv().getValue().equals(bytes("still first")), "leader");
        done(votes.resign(first));
        LeaderKey leader = done(second).getLeader();
        check(next(seen).getKv().getValue().equals(bytes("second")), "the second one's turn");
        done(votes.resign(leader));
        try {
            done(votes.leader(name));
            check(false, "a leader where there is none");
        } catch (ExecutionException error) {
            check(error.getCause() instanceof NoLeaderException, error);
        }
    }

    static void maintenance(io.etcd.jetcd.Client client, String endpoint) throws Exception {
        check(done(client.getClusterClient().listMember()).getMembers().size() == 1, "members");
        check(done(client.getMaintenanceClient().listAlarms()).getAlarms().isEmpty(), "alarms");
        // This opens a connection, and the token may expire meanwhile. The calls above would not log in again.
        var status = done(client.getMaintenanceClient().statusMember(endpoint));
        check(status.getVersion().startsWith("3.7.") && status.getLeader() != 0, status);
    }

    static void users(io.etcd.jetcd.Client client, String endpoint) throws Exception {
        if (System.getenv("ETCD_USER") == null) {
            return;
        }
        try (var stranger = connect(endpoint, "wrong")) {
            done(stranger.getKVClient().get(bytes("a")));
            check(false, "a wrong password");
        } catch (ExecutionException error) {
            Throwable cause = error;
            while (cause.getCause() != null) {
                cause = cause.getCause();
            }
            check(cause.getMessage().endsWith("authentication failed, invalid user ID or password"), error);
        }
        // The token may have expired while the connections were opened. A KV call logs in again, but an auth call does not.
        done(client.getKVClient().get(bytes("a")));
        var auth = client.getAuthClient();
        done(auth.roleAdd(bytes("readers")));
        done(auth.roleGrantPermission(bytes("readers"), bytes("k"), bytes("l"), Permission.Type.READ));
        done(auth.userAdd(bytes("reader"), bytes("r")));
        done(auth.userGrantRole(bytes("reader"), bytes("readers")));
        check(done(auth.userGet(bytes("reader"))).getRoles().equals(List.of("readers")), "roles");
        done(auth.userDelete(bytes("reader")));
        done(auth.roleDelete(bytes("readers")));
        // The token expires meanwhile, and the library logs in again by itself.
        Thread.sleep(5000);
        done(client.getKVClient().put(bytes("a"), bytes("2")));
        check(done(client.getKVClient().get(bytes("a"))).getKvs().get(0).getValue().equals(bytes("2")), "a new token");
    }

    static void step(String name, Step step, io.etcd.jetcd.Client client) throws Exception {
        step.run(client);
        System.out.println(name + " ok");
    }

    public static void main(String[] arguments) throws Exception {
        String endpoint = arguments[0];
        var client = connect(endpoint, System.getenv("ETCD_PASSWORD"));
        step("keys", Client::keys, client);
        step("txn", Client::txn, client);
        step("watch", Client::watch, client);
        step("lease", Client::lease, client);
        step("lock", Client::lock, client);
        step("election", Client::election, client);
        step("maintenance", it -> maintenance(it, endpoint), client);
        step("users", it -> users(it, endpoint), client);
        client.close();
        System.exit(0);
    }
}
