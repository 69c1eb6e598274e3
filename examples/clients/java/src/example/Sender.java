package example;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import example.QuorateException.Outcome;
import io.grpc.Context;
import io.grpc.Metadata;
import io.grpc.Status;
import java.time.Duration;
import java.util.EnumSet;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeoutException;
import java.util.function.Supplier;

/** Sends calls with headers, retries them, and keeps the newest session token. */
final class Sender {
    static final Duration ATTEMPT_TIMEOUT = Duration.ofSeconds(5);
    static final Duration RETRY_TIMEOUT = Duration.ofSeconds(30);
    static final long BACKOFF_MILLIS = 100;
    private static final Set<Status.Code> TRANSIENT = Set.of(Status.Code.UNAVAILABLE, Status.Code.DEADLINE_EXCEEDED);

    record Reply<T>(T response, Metadata trailers) {}

    private String sessionToken;

    synchronized String sessionToken() {
        return sessionToken;
    }

    <T> Reply<T> send(Map<String, String> headers, Supplier<CompletableFuture<T>> call)
            throws QuorateException, InterruptedException {
        return send(() -> headers, Duration.ZERO, call);
    }

    /** Repeats a call until it gets a definite answer or its time is up. A member may hold it for {@code wait}. */
    <T> Reply<T> send(Supplier<Map<String, String>> request, Duration wait, Supplier<CompletableFuture<T>> call)
            throws QuorateException, InterruptedException {
        long giveUp = System.nanoTime() + RETRY_TIMEOUT.plus(wait).toNanos();
        var outcomes = EnumSet.noneOf(Outcome.class);
        while (true) {
            Duration waitLeft = Duration.ofNanos(Math.max(0, giveUp - RETRY_TIMEOUT.toNanos() - System.nanoTime()));
            var headers = new CallHeaders(request.get(), ATTEMPT_TIMEOUT.plus(waitLeft), new CompletableFuture<>());
            Context context = Context.current().withValue(CallHeaders.KEY, headers);
            Context previous = context.attach();
            try {
                T response = call.get().get(headers.timeout().toMillis(), MILLISECONDS);
                Metadata trailers = headers.trailers().get(ATTEMPT_TIMEOUT.toMillis(), MILLISECONDS);
                advance(trailers.get(CallHeaders.name("quorate-session")));
                return new Reply<>(response, trailers);
            } catch (ExecutionException | TimeoutException error) {
                Metadata trailers = headers.trailers().getNow(new Metadata());
                outcomes.add(Outcome.valueOf(trailer(trailers, "quorate-outcome", "UNKNOWN")));
                boolean isTransient = error instanceof TimeoutException
                        || TRANSIENT.contains(Status.fromThrowable(error).getCode())
                        || trailers.keys().isEmpty();
                if (!isTransient || System.nanoTime() - giveUp >= 0) {
                    String reason = trailer(trailers, "quorate-reason", isTransient ? "UNAVAILABLE" : "OTHER");
                    throw new QuorateException(reason, combine(outcomes), error);
                }
            } finally {
                context.detach(previous);
            }
            Thread.sleep(BACKOFF_MILLIS);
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
    private synchronized void advance(String token) {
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
}
