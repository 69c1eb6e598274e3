//! Runs `examples/fencing.rs` on real processes. In that example, sellers take a lock to sell items from a shared
//! stock, and lock holders are paused until their leases have expired. With fencing, each item is sold once. Without
//! fencing, some items are sold more than once.

#[allow(dead_code, reason = "each file of tests uses some of what they share")]
#[path = "integration/common/mod.rs"]
mod common;
#[path = "../examples/fencing.rs"]
mod inventory;

use std::process::{Child, Command, Output, Stdio};

use common::Cluster;
use libtest_mimic::{Arguments, Trial};

const NAME: &str = "frozen_holders_oversell_only_without_the_fence";
/// The name of an environment variable and its default value. The variable sets the minimum number of times that a lock
/// holder is paused. Increase it for a longer run.
const FREEZES: (&str, u64) = ("TEST_FREEZES", 10);
const SELLERS: u64 = 4;
const FROZEN_EVERY: u64 = 4;

fn main() -> anyhow::Result<()> {
    if std::env::args().any(|arg| arg == "--endpoint") {
        return inventory::main();
    }
    let test = Trial::test(NAME, || {
        tokio::runtime::Runtime::new()?.block_on(frozen_holders_oversell_only_without_the_fence());
        Ok(())
    });
    libtest_mimic::run(&Arguments::from_args(), vec![test]).exit()
}

/// Starts the example in the background.
fn start(cluster: &Cluster, stock: u64, more: &[&str]) -> Child {
    let endpoint = format!("http://{}", cluster.members[0].client_address());
    Command::new(std::env::current_exe().expect("this program"))
        .args(["--endpoint", &endpoint, "--stock", &stock.to_string(), "--sellers", &SELLERS.to_string(), "--ttl", "1"])
        .args(["--frozen-every", &FROZEN_EVERY.to_string()])
        .args(more)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the example starts")
}

async fn frozen_holders_oversell_only_without_the_fence() {
    let freezes = std::env::var(FREEZES.0).map_or(FREEZES.1, |freezes| freezes.parse().expect("a number"));
    let (fenced, unfenced) = (Cluster::start(3, &[]), Cluster::start(1, &[]));
    fenced.leader().await;
    unfenced.leader().await;
    // Allow one extra pause per seller, because each seller may exit before its last pause.
    let sold_once = start(&fenced, (freezes + SELLERS) * FROZEN_EVERY, &[]);
    let oversold = start(&unfenced, 2 * FROZEN_EVERY, &["--without-fence"]);
    let ended = |output: std::io::Result<Output>| {
        let Output { status, stdout, stderr } = output.expect("it ends");
        (status.success(), [stdout, stderr].map(|text| String::from_utf8(text).expect("text")).concat())
    };
    let (is_fine, said) = ended(oversold.wait_with_output());
    assert!(!is_fine && said.contains("the stock was not sold exactly once"), "without the fence: {said}");
    let (is_fine, said) = ended(sold_once.wait_with_output());
    assert!(is_fine, "{said}");
    let refused = said.matches("fence: the lock is lost").count();
    assert!(refused as u64 >= freezes, "{refused} holders were refused, {freezes} are wanted: {said}");
}
