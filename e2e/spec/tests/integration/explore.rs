use crate::bounds::*;
use crate::situations::*;
use stateright::{Checker, HasDiscoveries, Model};
#[test]
fn explore() {
    for line in std::env::var("S").unwrap().split(';') {
        let mut s = Scope { voters: 3, terms: 2, ..Scope::default() };
        let mut max = 10;
        for w in line.split_whitespace() {
            let (k, v) = w.split_once('=').unwrap_or((w, "1"));
            let v: u64 = v.parse().unwrap();
            match k {
                "v" => s.voters = v as u8,
                "p" => s.passive = v as u8,
                "l" => s.learners = v as u8,
                "t" => s.terms = v,
                "e" => s.entries = v,
                "single" => s.changes = Changes::Single,
                "swaps" => s.changes = Changes::Swaps,
                "d" => s.slow_disks = v as usize,
                "u" => s.unflushed = v as usize,
                "restarts" => s.restarts = true,
                "snap" => s.snapshots = true,
                "reads" => s.reads = true,
                "rounds" => s.rounds = v,
                "leases" => s.leases = true,
                "echo" => s.releases.echo_stale_rounds = true,
                "from1" => s.releases.restart_rounds = true,
                "max" => max = v,
                _ => panic!("{k}"),
            }
        }
        s.reaches = vec![
            ENTRY_REPLACED,
            COMMIT_BEFORE_FLUSH,
            READ_AFTER_FAILOVER,
            LEASE_AFTER_TRANSFER,
            WITHDRAWAL,
            LEARNER_LEADS,
            JOINT_INHERITED,
            CHECKPOINT_AHEAD,
            LEADER_LACKS_COMMITTED,
        ];

        let c = s
            .checker()
            .finish_when(HasDiscoveries::AnyFailures)
            .target_state_count(max as usize * 100_000)
            .spawn_dfs()
            .join();
        println!(
            "{line}: {} unique, {} total, depth {}, {:?}",
            c.unique_state_count(),
            c.state_count(),
            c.max_depth(),
            c.state_count() < max as usize * 100_000
        );
        for (n, p) in c.discoveries() {
            if n.starts_with("a ") || n.starts_with("the ") {
                print!("[{}] ", &n[..28.min(n.len())]);
                if std::env::var("P").is_ok_and(|x| n.contains(&x)) {
                    println!("{:?}", p.into_actions());
                }
            } else {
                println!("VIOLATED {n}: {:?}", p.into_actions());
            }
        }
        println!();
    }
}
