package main // Sells items under a fenced lock until none are left: inventory SECRET_DIR SELLER.

import (
	"context"
	"fmt"
	"os"
	quorate "quorate.dev/client"
	"time"
)

func main() {
	client, err := quorate.Connect(context.Background(), quorate.Config{SecretDir: os.Args[1]})
	if err != nil {
		panic(err)
	}
	for left := -1; left != 0; {
		if err := client.WithLock(context.Background(), "inventory/lock", 2*time.Second, func(ctx context.Context, lock *quorate.Lock) error {
			if err := lock.GetJSON(ctx, "inventory/stock", &left); err != nil || left == 0 {
				return err
			}
			fmt.Println("selling", left)
			time.Sleep(20 * time.Millisecond) // The payment.
			return lock.PutAll(ctx, map[string]string{"inventory/stock": fmt.Sprint(left - 1), fmt.Sprint("inventory/sales/", left): os.Args[2]})
		}); err != nil {
			fmt.Fprintln(os.Stderr, err)
		} else if left > 0 {
			fmt.Println("sold", left)
		}
	}
}
