package example;

import static example.Quorate.putOp;

import example.Quorate.HeldLock;
import io.etcd.jetcd.Client;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;

/** Sells items under a fenced lock, in three threads, until none are left. Arguments: SECRET_DIR SELLER. */
@SuppressWarnings("try") // A lock fences the writes in its block without being named there.
public final class Inventory {
    private Inventory() {}

    private static Void sellAll(Quorate quorate, String seller) throws InterruptedException {
        while (true) {
            try (HeldLock lock = quorate.lock("inventory/lock", Duration.ofSeconds(2), Duration.ofMinutes(1))) {
                int left = Integer.parseInt(quorate.get("inventory/stock").orElse("0"));
                if (left == 0) {
                    return null;
                }
                System.out.println("selling " + left);
                Thread.sleep(20); // The payment.
                var stock = putOp("inventory/stock", Integer.toString(left - 1));
                quorate.txn(List.of(), List.of(stock, putOp("inventory/sales/" + left, seller)), List.of());
                System.out.println("sold " + left);
            } catch (QuorateException error) {
                System.err.println(error.getMessage());
            }
        }
    }

    public static void main(String[] args) throws Exception {
        String[] endpoints = Files.readString(Path.of(args[0], "endpoints")).strip().split(",");
        ExecutorService threads = Executors.newCachedThreadPool();
        try (Quorate quorate = new Quorate(Client.builder().endpoints(endpoints))) {
            Callable<Void> sell = () -> sellAll(quorate, args[1]);
            for (Future<Void> seller : threads.invokeAll(Collections.nCopies(3, sell))) {
                seller.get();
            }
        } finally {
            threads.shutdownNow();
        }
    }
}
