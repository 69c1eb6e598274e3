//! Measures writes under each replication policy.

use anyhow::Result;

use super::{Choice, CostRunner};

const ALL: &str = "--header=quorate-ack=ALL";

pub async fn run(mut runner: CostRunner<'_>) -> Result<()> {
    for &members in &runner.args.members {
        for has_slow in [false, true].into_iter().take(members.into()) {
            let cluster = &runner.cluster(members, has_slow, &[]).await?;
            let any = format!("--header=quorate-ack=ANY {} (*)", members - 1);
            let choice = |name, synchronous_commit, flags: &[_]| Choice {
                name,
                cluster,
                flags: flags.to_vec(),
                synchronous_commit,
            };
            let mut choices = vec![choice("`MAJORITY`", "", &[])];
            if members > 1 {
                choices.push(choice("`ANY`, all but one", "", &[&any]));
                choices.push(choice(
                    "`FIRST 2 (zone-a, zone-b)`",
                    "",
                    &["--header=quorate-ack=FIRST 2 (zone-a, zone-b)"],
                ));
            }
            choices.extend([
                choice("`ALL`", "", &[ALL]),
                choice("`ALL`, `rollback`", "", &[ALL, "--header=quorate-on-timeout=rollback"]),
                choice("`ALL`, `remote_apply`", "remote_apply", &[ALL]),
                choice("`MAJORITY`, `remote_apply`", "remote_apply", &[]),
                choice("register, write", "", &["--operation=register-write"]),
                choice("register, read", "", &["--operation=register-read"]),
            ]);
            runner.measure(has_slow.into(), 0, &choices).await?;
        }
    }
    runner.publish()
}
