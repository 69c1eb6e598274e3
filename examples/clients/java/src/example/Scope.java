package example;

import example.Quorate.HeldLock;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.stream.Stream;

/** The locks of the current thread, outermost first, and whether it has chosen to write without them. */
record Scope(List<HeldLock> locks, boolean allowsUnfenced) {
    private static final ThreadLocal<Scope> CURRENT = ThreadLocal.withInitial(() -> new Scope(List.of(), false));

    static Scope current() {
        return CURRENT.get();
    }

    static void enter(HeldLock lock) {
        Scope scope = current();
        CURRENT.set(new Scope(Stream.concat(scope.locks.stream(), Stream.of(lock)).toList(), scope.allowsUnfenced));
    }

    static void leave(HeldLock lock) {
        Scope scope = current();
        CURRENT.set(new Scope(scope.locks.stream().filter(held -> held != lock).toList(), scope.allowsUnfenced));
    }

    /** Runs {@code body} in this scope instead of the thread's own. */
    <T> T call(Callable<T> body) throws Exception {
        Scope previous = current();
        CURRENT.set(this);
        try {
            return body.call();
        } finally {
            CURRENT.set(previous);
        }
    }
}
