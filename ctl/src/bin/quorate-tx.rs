//! Transactions across clusters from a shell. `quoratectl tx` has the same commands, with failover and login.

fn main() -> std::process::ExitCode {
    quorate_ctl::tx_main()
}
