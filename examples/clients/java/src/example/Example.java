package example;

import static example.Quorate.bytes;
import static example.Quorate.putOp;
import static java.util.concurrent.TimeUnit.MINUTES;

import example.Quorate.HeldLock;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.DeleteOption;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;

/** Usage: {@code mvn -q compile exec:java -Dexec.args=http://127.0.0.1:2379,...} */
@SuppressWarnings("try") // A lock fences the writes in its block without being named there.
public final class Example {
    private static final int THREADS = 4;
    private static final int SALES = 200;
    private static final Duration TTL = Duration.ofSeconds(60);
    private static final Duration WAIT = Duration.ofMinutes(5);

    private interface Action {
        void run() throws Exception;
    }

    private final String prefix = "java/" + System.currentTimeMillis() + "/";
    private final String sold = prefix + "sold";
    private final String lockName = prefix + "lock";
    private final Quorate quorate;
    private final ExecutorService threads;

    private Example(Quorate quorate, ExecutorService threads) {
        this.quorate = quorate;
        this.threads = threads;
    }

    public static void main(String[] args) throws Exception {
        String[] endpoints = args[0].split(",");
        ExecutorService threads = Executors.newFixedThreadPool(THREADS);
        try (Quorate quorate = new Quorate(Client.builder().endpoints(endpoints))) {
            var example = new Example(quorate, threads);
            example.sellFromSeveralThreads();
            example.writeFromAnotherThread();
            example.loseAnEnclosingLock();
            example.loseAnElection();
            example.missAReplicationPolicy();
            example.loseALease(endpoints);
        } finally {
            threads.shutdownNow();
        }
    }

    /** Threads exclude each other, and each sale is applied once, even if its member fails. */
    private void sellFromSeveralThreads() throws Exception {
        Callable<Void> sell = () -> {
            try (HeldLock lock = quorate.lock(lockName, TTL, WAIT)) {
                String count = Integer.toString(Integer.parseInt(quorate.get(sold).orElse("0")) + 1);
                String order = prefix + "orders/" + count;
                var isNew = new Cmp(bytes(order), Cmp.Op.EQUAL, CmpTarget.version(0));
                var sale = quorate.txn(List.of(isNew), List.of(putOp(order, "paid"), putOp(sold, count)), List.of());
                expect(true, sale.isSucceeded());
                expect(count, quorate.getSequential(sold).orElseThrow());
                System.out.println("wrote " + count);
            }
            return null;
        };
        for (Future<Void> sale : threads.invokeAll(Collections.nCopies(SALES, sell))) {
            sale.get();
        }
        expect(Integer.toString(SALES), quorate.get(sold).orElseThrow());
    }

    /** Another thread cannot take a held lock, and writes only through a wrapped task, until the lock is released. */
    private void writeFromAnotherThread() throws Exception {
        Callable<String> write = () -> failure(() -> quorate.put(prefix + "task", "done"));
        Callable<String> wrapped;
        try (HeldLock lock = quorate.lock(lockName, TTL, WAIT)) {
            String busy = threads.submit(() -> failure(() -> quorate.lock(lockName, TTL, Duration.ZERO))).get();
            expect("LOCK_BUSY", busy.split(" ")[0]);
            expect("INVALID_ARGUMENT NOT_APPLIED", threads.submit(write).get());
            wrapped = lock.wrap(write);
            expect("no error", threads.submit(wrapped).get());
        }
        expect("LOCK_LOST NOT_APPLIED", threads.submit(wrapped).get());
    }

    /** A write needs all locks of its thread. */
    private void loseAnEnclosingLock() throws Exception {
        expect("LOCK_LOST UNKNOWN", failure(() -> {
            try (HeldLock outer = quorate.lock(lockName, TTL, WAIT);
                    HeldLock inner = quorate.lock(prefix + "inner", TTL, WAIT)) {
                List<Op> write = List.of(putOp(prefix + "nested", "held"));
                expect(true, quorate.txn(List.of(), write, List.of()).isSucceeded());
                deleteKeyOf(outer);
                expect("LOCK_LOST", failure(() -> quorate.put(prefix + "nested", "stale")).split(" ")[0]);
            }
        }));
        expect("held", quorate.get(prefix + "nested").orElseThrow());
    }

    /** A deposed leader cannot write, and learns of its loss. */
    private void loseAnElection() throws Exception {
        expect("LOCK_LOST UNKNOWN", failure(() -> {
            try (HeldLock leadership = quorate.campaign(prefix + "boss", "pod-1", TTL, WAIT)) {
                expect("pod-1", quorate.leader(prefix + "boss").orElseThrow());
                deleteKeyOf(leadership);
                expect("LOCK_LOST", failure(() -> quorate.put(sold, "stale")).split(" ")[0]);
                leadership.lost().get(1, MINUTES);
            }
        }));
        expect(Integer.toString(SALES), quorate.get(sold).orElseThrow());
    }

    /** A write that misses its replication policy is committed. */
    private void missAReplicationPolicy() throws Exception {
        var policy = Map.of("quorate-ack", "ANY 1 (absent)", "quorate-ack-timeout", "300ms");
        expect("NOT_REPLICATED APPLIED", Quorate.withoutFence(() -> failure(() -> quorate.put(sold, "0", policy))));
        expect("0", quorate.get(sold).orElseThrow());
    }

    /** A holder whose lease is no longer renewed learns of its loss without a write. */
    private void loseALease(String[] endpoints) throws Exception {
        try (Client plain = Client.builder().endpoints(endpoints).build()) {
            expect("LOCK_LOST UNKNOWN", failure(() -> {
                try (HeldLock lock = quorate.lock(lockName)) {
                    long lease = plain.getKVClient().get(lock.key()).get().getKvs().get(0).getLease();
                    plain.getLeaseClient().revoke(lease).get();
                    lock.lost().get(1, MINUTES);
                }
            }));
        }
    }

    private void deleteKeyOf(HeldLock lock) throws Exception {
        List<Op> delete = List.of(Op.delete(lock.key(), DeleteOption.DEFAULT));
        Quorate.withoutFence(() -> quorate.txn(List.of(), delete, List.of()));
    }

    /** Returns the reason and the outcome with which an action fails. */
    private static String failure(Action action) throws Exception {
        try {
            action.run();
            return "no error";
        } catch (QuorateException error) {
            return error.reason + " " + error.outcome;
        }
    }

    private static void expect(Object expected, Object found) {
        if (!expected.equals(found)) {
            throw new AssertionError("expected " + expected + ", found " + found);
        }
    }
}
