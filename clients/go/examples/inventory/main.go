package main // Sells items under a fenced lock, in three goroutines, until none are left: inventory SECRET_DIR SELLER.

import (
	"context"
	"fmt"
	"os"
	quorate "quorate.dev/client"
	"sync"
	"time"
)

func sellAll(client *quorate.Client, seller string) {
	for left := -1; left != 0; {
		if err := client.WithLock(context.Background(), "inventory/lock", 2*time.Second, func(ctx context.Context, _ *quorate.Lock) error {
			if err := client.GetJSON(ctx, "inventory/stock", &left); err != nil || left == 0 {
				return err
			}
			fmt.Println("selling", left)
			time.Sleep(20 * time.Millisecond) // The payment.
			return client.PutAll(ctx, map[string]string{"inventory/stock": fmt.Sprint(left - 1), fmt.Sprint("inventory/sales/", left): seller})
		}); err != nil {
			fmt.Fprintln(os.Stderr, err)
		} else if left > 0 {
			fmt.Println("sold", left)
		}
	}
}

func main() {
	client, err := quorate.Connect(context.Background(), quorate.Config{SecretDir: os.Args[1]})
	if err != nil {
		panic(err)
	}
	var sellers sync.WaitGroup
	for range 3 {
		sellers.Go(func() { sellAll(client, os.Args[2]) })
	}
	sellers.Wait()
}
