//! Example: `inventory SECRET_DIR SELLER` sells items from a shared stock. Even if a seller is paused until its lock
//! expires, it cannot sell more items than are in stock.

use quorate_client::{Client, ClientConfig, Lock, Txn};
use std::{env, error::Error, time::Duration};

async fn sell(lock: &Lock, seller: &str) -> Result<u64, Box<dyn Error>> {
    let stock = lock.get("inventory/stock").await?.ok_or("inventory/stock is not set")?;
    let left: u64 = str::from_utf8(&stock.value)?.parse()?;
    if left > 0 {
        println!("selling {left}");
        tokio::time::sleep(Duration::from_millis(20)).await; // Take the payment.
        let sale = Txn::new().put(format!("inventory/sales/{left}"), seller);
        lock.txn(sale.put("inventory/stock", (left - 1).to_string())).await?;
    }
    Ok(left)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let (secret, seller) = env::args().nth(1).zip(env::args().nth(2)).ok_or("usage: inventory SECRET_DIR SELLER")?;
    let client = Client::connect(ClientConfig::from_secret(secret)).await?;
    loop {
        match client.locked("inventory/lock", Duration::from_secs(2), async |lock| sell(lock, &seller).await).await {
            Ok(0) => return Ok(()),
            Ok(item) => println!("sold {item}"),
            Err(error) => eprintln!("{error}"),
        }
    }
}
