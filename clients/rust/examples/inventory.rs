//! Example: `inventory SECRET_DIR SELLER` sells items from a shared stock, in three tasks. Even if a seller is paused
//! until its lock expires, it cannot sell more items than are in stock.

use quorate_client::{Client, ClientConfig, Txn};
use std::{env, time::Duration};

type Error = Box<dyn std::error::Error + Send + Sync>;

async fn sell(client: &Client, seller: &str) -> Result<u64, Error> {
    let stock = client.get("inventory/stock").await?.ok_or("inventory/stock is not set")?;
    let left: u64 = str::from_utf8(&stock.value)?.parse()?;
    if left > 0 {
        println!("selling {left}");
        tokio::time::sleep(Duration::from_millis(20)).await; // Take the payment.
        let sale = Txn::new().put(format!("inventory/sales/{left}"), seller);
        client.txn(sale.put("inventory/stock", (left - 1).to_string())).await?;
    }
    Ok(left)
}

async fn sell_all(client: Client, seller: String) {
    loop {
        match client.locked("inventory/lock", Duration::from_secs(2), async |_| sell(&client, &seller).await).await {
            Ok(0) => return,
            Ok(item) => println!("sold {item}"),
            Err(error) => eprintln!("{error}"),
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let (secret, seller) = env::args().nth(1).zip(env::args().nth(2)).ok_or("usage: inventory SECRET_DIR SELLER")?;
    let client = Client::connect(ClientConfig::from_secret(secret)).await?;
    let tasks: tokio::task::JoinSet<()> = (0..3).map(|_| sell_all(client.clone(), seller.clone())).collect();
    tasks.join_all().await;
    Ok(())
}
