package example;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import example.QuorateException.Outcome;
import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.ClientBuilder;
import io.grpc.Context;
import io.grpc.Metadata;
import io.grpc.Status;
import java.util.EnumSet;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeoutException;
import java.util.function.Supplier;

/**
 * Adds fences, request IDs, session tokens and typed errors to jetcd. Copy this package into your application.
 * Calls run in turn, because the cluster remembers only the newest requests of a lease.
 */
public final class Quorate implements AutoCloseable {
    private static final long ATTEMPT_SECONDS = 5;
    private static final long RETRY_SECONDS = 15;
    private static final long LEASE_SECONDS = 60;

    /** A lock, and the fence that proves that it is held. */
    public record HeldLock(ByteSequence key, String fence) {
        public HeldLock {
            Objects.requireNonNull(fence, "a lock needs a fence");
        }
    }

    private record Answer<T>(T response, Metadata trailers) {}

    private final ExecutorService executor = new CallHeaders.ContextExecutor();
    private final ScheduledExecutorService renewals = Executors.newSingleThreadScheduledExecutor();
    private final Client client;
    /** The lease of the locks and request IDs. Once it has ended, writes fail with SESSION_EXPIRED. */
    private final long lease;
    private long requestNumber;
    private String sessionToken;

    public Quorate(ClientBuilder builder) throws ExecutionException, InterruptedException {
        // jetcd's own retries would hide the outcome of earlier attempts.
        builder.executorService(executor).interceptor(new CallHeaders.Interceptor()).retryMaxAttempts(0);
        client = builder.build();
        lease = client.getLeaseClient().grant(LEASE_SECONDS).get().getID();
        renewals.scheduleAtFixedRate(() -> client.getLeaseClient().keepAliveOnce(lease), 5, 5, SECONDS);
    }

    /** Acquires a lock, or fails with LOCK_BUSY if it stays held for two seconds. */
    public synchronized HeldLock lock(String name) throws QuorateException, InterruptedException {
        var answer = call(Map.of("quorate-lock-wait", "2s"), () -> client.getLockClient().lock(bytes(name), lease));
        return new HeldLock(answer.response().getKey(), answer.trailers().get(CallHeaders.name("quorate-fence")));
    }

    public synchronized void unlock(HeldLock lock) throws QuorateException, InterruptedException {
        call(Map.of(), () -> client.getLockClient().unlock(lock.key()));
    }

    /** Writes a key at most once, and only while the lock is held. */
    public void put(String key, String value, HeldLock lock) throws QuorateException, InterruptedException {
        put(key, value, Map.of("quorate-fence", lock.fence()));
    }

    /** Writes a key at most once, with further headers such as quorate-ack. */
    public synchronized void put(String key, String value, Map<String, String> more)
            throws QuorateException, InterruptedException {
        var headers = new HashMap<>(more);
        headers.put("quorate-request-id", Long.toHexString(lease) + "." + ++requestNumber);
        call(headers, () -> client.getKVClient().put(bytes(key), bytes(value)));
    }

    /** Reads from any member, and sees at least this client's own writes. */
    public synchronized Optional<String> get(String key) throws QuorateException, InterruptedException {
        Map<String, String> headers = sessionToken == null
                ? Map.of()
                : Map.of("quorate-consistency", "sequential", "quorate-session", sessionToken);
        var found = call(headers, () -> client.getKVClient().get(bytes(key))).response().getKvs();
        return found.stream().findFirst().map(pair -> pair.getValue().toString(UTF_8));
    }

    @Override
    public void close() {
        renewals.shutdownNow();
        client.getLeaseClient().revoke(lease).orTimeout(ATTEMPT_SECONDS, SECONDS).exceptionally(expires -> null).join();
        client.close();
        executor.shutdown();
    }

    /** Sends a call with the same headers until it gets a definite answer or its time is up. */
    private <T> Answer<T> call(Map<String, String> request, Supplier<CompletableFuture<T>> send)
            throws QuorateException, InterruptedException {
        long giveUp = System.nanoTime() + SECONDS.toNanos(RETRY_SECONDS);
        var outcomes = EnumSet.noneOf(Outcome.class);
        while (true) {
            var headers = new CallHeaders(request, new CompletableFuture<>());
            Context context = Context.current().withValue(CallHeaders.KEY, headers);
            Context previous = context.attach();
            try {
                T response = send.get().get(ATTEMPT_SECONDS, SECONDS);
                Metadata trailers = headers.trailers().get(ATTEMPT_SECONDS, SECONDS);
                advance(trailers.get(CallHeaders.name("quorate-session")));
                return new Answer<>(response, trailers);
            } catch (ExecutionException | TimeoutException error) {
                Metadata trailers = headers.trailers().getNow(new Metadata());
                outcomes.add(Outcome.valueOf(trailer(trailers, "quorate-outcome", "UNKNOWN")));
                boolean isTransient = error instanceof TimeoutException
                        || Status.fromThrowable(error).getCode() == Status.Code.UNAVAILABLE
                        || trailers.keys().isEmpty();
                if (!isTransient || System.nanoTime() - giveUp >= 0) {
                    throw new QuorateException(trailer(trailers, "quorate-reason", "OTHER"), combine(outcomes), error);
                }
            } finally {
                context.detach(previous);
            }
            Thread.sleep(100);
        }
    }

    /** A write is known not to be applied only if that is true of every attempt. */
    private static Outcome combine(EnumSet<Outcome> attempts) {
        if (attempts.contains(Outcome.APPLIED)) {
            return Outcome.APPLIED;
        }
        return attempts.contains(Outcome.UNKNOWN) ? Outcome.UNKNOWN : Outcome.NOT_APPLIED;
    }

    /** Keeps the newer token. A token is CLUSTER.INCARNATION.INDEX, and only tokens of one history can be compared. */
    private void advance(String token) {
        if (token == null) {
            return;
        }
        int at = token.lastIndexOf('.') + 1;
        boolean isSameHistory = sessionToken != null && sessionToken.startsWith(token.substring(0, at));
        if (!isSameHistory || Long.parseLong(token.substring(at)) > Long.parseLong(sessionToken.substring(at))) {
            sessionToken = token;
        }
    }

    private static String trailer(Metadata trailers, String name, String fallback) {
        return Objects.requireNonNullElse(trailers.get(CallHeaders.name(name)), fallback);
    }

    private static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }
}
