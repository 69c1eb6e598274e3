package example;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import java.util.Map;
import java.util.concurrent.Callable;

/** Usage: {@code mvn -q compile exec:java -Dexec.args=http://127.0.0.1:2379,...} */
public final class Example {
    private static final int WRITES = 200;

    private Example() {}

    public static void main(String[] args) throws Exception {
        String[] endpoints = args[0].split(",");
        String key = "java/" + System.currentTimeMillis();
        try (Quorate quorate = new Quorate(Client.builder().endpoints(endpoints))) {
            // Each write is applied once, even if its member fails, and the next read sees it.
            Quorate.HeldLock lock = quorate.lock("jobs/java");
            for (int count = 1; count <= WRITES; count++) {
                quorate.put(key, Integer.toString(count), lock);
                expect(Integer.toString(count), quorate.get(key).orElseThrow());
                System.out.println("wrote " + count);
            }

            // A former holder cannot write.
            quorate.unlock(lock);
            expect("LOCK_LOST NOT_APPLIED", failure(() -> {
                quorate.put(key, "late", lock);
                return null;
            }));

            // A write that misses its replication policy is committed, and is not repeated.
            expect("NOT_REPLICATED APPLIED", failure(() -> {
                quorate.put(key, "committed", Map.of("quorate-ack", "ANY 1 (absent)", "quorate-ack-timeout", "300ms"));
                return null;
            }));
        }
        // A policy for all calls of a client needs no interceptor.
        try (Client plain = Client.builder().endpoints(endpoints).header("quorate-ack", "MAJORITY").build()) {
            long version = plain.getKVClient().get(ByteSequence.from(key, UTF_8)).get().getKvs().get(0).getVersion();
            expect(WRITES + 1L, version);
        }
    }

    private static String failure(Callable<Void> call) throws Exception {
        try {
            call.call();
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
