package example;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.NANOSECONDS;

import example.QuorateException.Outcome;
import io.etcd.jetcd.Lease;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeoutException;

/** A lease that is renewed until it is revoked or may have expired. */
final class RenewedLease {
    /** The lease counts as lost slightly before its TTL ends, because clocks differ in speed. */
    private static final double TRUSTED_FRACTION = 0.95;
    private static final int RENEWALS_PER_TTL = 6;

    final long id;
    /** Completes when the lease is revoked or may have expired. */
    final CompletableFuture<Void> ended = new CompletableFuture<>();
    private final Lease leases;
    private final long trustedNanos;
    /** When the last confirmed grant or renewal was sent. */
    private long confirmedAt;

    private RenewedLease(Lease leases, long id, Duration ttl, long sentAt) {
        this.leases = leases;
        this.id = id;
        trustedNanos = (long) (ttl.toNanos() * TRUSTED_FRACTION);
        confirmedAt = sentAt;
    }

    /** Grants a lease. Retrying is safe: if a response is lost, the extra lease has no keys and expires. */
    static RenewedLease grant(Lease leases, Duration ttl, ScheduledExecutorService timers)
            throws QuorateException, InterruptedException {
        long giveUp = System.nanoTime() + Sender.RETRY_TIMEOUT.toNanos();
        while (true) {
            long sentAt = System.nanoTime();
            try {
                var granted = leases.grant(ttl.toSeconds()).get(Sender.ATTEMPT_TIMEOUT.toMillis(), MILLISECONDS);
                var lease = new RenewedLease(leases, granted.getID(), Duration.ofSeconds(granted.getTTL()), sentAt);
                lease.startRenewing(timers);
                return lease;
            } catch (ExecutionException | TimeoutException error) {
                if (System.nanoTime() - giveUp >= 0) {
                    throw new QuorateException("UNAVAILABLE", Outcome.NOT_APPLIED, error);
                }
            }
            Thread.sleep(Sender.BACKOFF_MILLIS);
        }
    }

    /** Unlike {@code ended}, this is also correct just after a pause, when the timers have not fired yet. */
    synchronized boolean isValid() {
        return !ended.isDone() && System.nanoTime() - confirmedAt < trustedNanos;
    }

    /** Ends the lease and deletes its keys. If the cluster is unreachable, the lease expires instead. */
    void revoke() {
        ended.complete(null);
        long giveUp = System.nanoTime() + Sender.ATTEMPT_TIMEOUT.toNanos();
        try {
            while (!tryToRevoke(giveUp) && System.nanoTime() - giveUp < 0) {
                Thread.sleep(Sender.BACKOFF_MILLIS);
            }
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }

    /** Returns whether the lease is gone. */
    private boolean tryToRevoke(long giveUp) throws InterruptedException {
        try {
            leases.revoke(id).get(giveUp - System.nanoTime(), NANOSECONDS);
            return true;
        } catch (ExecutionException | TimeoutException error) {
            return String.valueOf(error.getMessage()).contains("lease not found");
        }
    }

    private void startRenewing(ScheduledExecutorService timers) {
        long interval = trustedNanos / RENEWALS_PER_TTL;
        var renewals = timers.scheduleWithFixedDelay(this::renew, interval, interval, NANOSECONDS);
        ended.thenRun(() -> renewals.cancel(false));
        endAtExpiry(timers);
    }

    private void renew() {
        long sentAt = System.nanoTime();
        leases.keepAliveOnce(id).thenAccept(renewed -> {
            synchronized (this) {
                if (renewed.getTTL() > 0 && isValid() && sentAt - confirmedAt > 0) {
                    confirmedAt = sentAt;
                }
            }
        });
    }

    private synchronized void endAtExpiry(ScheduledExecutorService timers) {
        if (isValid()) {
            timers.schedule(() -> endAtExpiry(timers), confirmedAt + trustedNanos - System.nanoTime(), NANOSECONDS);
        } else {
            ended.complete(null);
        }
    }
}
