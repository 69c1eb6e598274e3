// Inventory sells items under a fenced lock until none are left: inventory SECRET_DIR SELLER.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	quorate "quorate.dev/client"
)

func main() {
	client, err := quorate.Connect(context.Background(), quorate.Config{SecretDir: os.Args[1]})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	for left := -1; left != 0; {
		if err := client.WithLock(context.Background(), "inventory/lock", 2*time.Second, func(ctx context.Context, lock *quorate.Lock) error {
			if err := lock.GetJSON(ctx, "inventory/stock", &left); err != nil || left == 0 {
				return err
			}
			fmt.Println("selling", left)
			time.Sleep(20 * time.Millisecond) // The payment.
			return lock.PutAll(ctx, map[string]string{"inventory/stock": fmt.Sprint(left - 1), fmt.Sprint("inventory/sales/", left): os.Args[2]})
		}); err != nil {
			log.Print(err)
		} else if left > 0 {
			fmt.Println("sold", left)
		}
	}
}
