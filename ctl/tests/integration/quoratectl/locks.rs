//! Tests `quoratectl lock` with a command that runs while the lock is held.

use quorate_testbed::Testbed;

use super::check;

#[test]
#[ignore = "slow: `cargo xtask test slow`"]
fn a_lock_is_released_regardless_of_how_its_command_exits() {
    let steps = [
        ("quoratectl lock l --ttl 600 sh -c 'exit 7'", 7, ""),
        ("quoratectl lock l --ttl 600 -- ./absent", 1, "cannot run ./absent"),
        ("quoratectl lock l --ttl 600 -- sh -c 'kill $PPID; exec sleep 600'", 143, ""),
        (
            "env -u ETCDCTL_ENDPOINTS quoratectl --endpoints $ETCDCTL_ENDPOINTS lock l -- printenv ETCDCTL_ENDPOINTS",
            0,
            "http",
        ),
        ("quoratectl lock l --wait 0 -- true", 2, "use a positive duration"),
        ("quoratectl lock l -- quoratectl put k v", 0, "OK\n"),
        ("QUORATE_FENCE=$(quoratectl lock l printenv QUORATE_FENCE) quoratectl del k", 1, "the lock is lost"),
        ("quoratectl lock l -- quoratectl lock l --wait 200ms -- true", 1, "timed out while waiting for l"),
        ("quoratectl lock l -- quoratectl lock l --try -- true", 1, "the lock is busy: the key l/"),
        ("quoratectl lock l --shared -- quoratectl lock l --try --busy-exit-code 75 -- true", 75, ".shared holds it"),
        ("quoratectl lock l --shared -- quoratectl lock l --shared --try -- quoratectl put k v", 0, "OK\n"),
        ("s='quoratectl lock l --permits 2 --try --'; $s $s quoratectl put k v", 0, "OK\n"),
        ("s='quoratectl lock l --permits 2 --try --'; $s $s $s true", 1, ".max2 holds it"),
        ("quoratectl lock l --permits 0 -- true", 2, "--permits"),
        (
            "coproc quoratectl elect e me; p=$!; read <&$COPROC; read v < <(exec quoratectl elect -l e); kill $! $p; wait $p && echo $v",
            0,
            "me\n",
        ),
        ("quoratectl get e/ --prefix", 0, ""),
    ];
    check(&Testbed::start(1, &[]), &steps);
}

#[test]
fn every_write_of_a_command_needs_all_enclosing_locks() {
    let steps = [
        ("quoratectl lock a -- quoratectl lock b -- quoratectl put k held", 0, "OK\n"),
        // The first fence names the key of a lock that was released.
        (
            "export QUORATE_FENCE=$(quoratectl lock a printenv QUORATE_FENCE); quoratectl lock b -- quoratectl put k stale",
            1,
            "the lock is lost",
        ),
        (
            "export QUORATE_FENCE=$(quoratectl lock a printenv QUORATE_FENCE); quoratectl undo k --to-revision 1 --yes",
            1,
            "the lock is lost",
        ),
        ("quoratectl get k --print-value-only", 0, "held\n"),
        ("quoratectl lock a -- quoratectl register put r v", 1, "a lock cannot fence a register"),
        ("quoratectl lock a -- env -u QUORATE_FENCE quoratectl register put r v", 0, "OK"),
    ];
    check(&Testbed::start(1, &[]), &steps);
}

#[test]
fn a_command_that_ends_with_its_lock_lost_does_not_succeed() {
    // The command suspends quoratectl, so that it exits before quoratectl can notice the loss.
    let script = "quoratectl lock l -- sh -c 'kill -STOP $PPID; quoratectl del $ETCD_LOCK_KEY; kill -CONT $PPID'";
    check(&Testbed::start(1, &[]), &[(script, 3, "was lost")]);
}

#[test]
fn nested_locks_refuse_writes_until_all_members_can_check_them() {
    let steps = [
        ("quoratectl lock a -- quoratectl lock b -- quoratectl put k v", 1, "needs cluster version 0.8"),
        ("quoratectl lock a -- quoratectl put k v", 0, "OK\n"),
    ];
    check(&Testbed::start(1, &["--max-cluster-version=0.7"]), &steps);
}

#[test]
fn a_command_and_its_children_stop_when_the_lock_is_lost() {
    // `cat` exits only after every process that writes to the pipe has exited, so a surviving child process would block
    // the script.
    let script = "quoratectl lock l -- sh -c 'trap \"\" TERM; quoratectl del $ETCD_LOCK_KEY; sleep 150; true' | cat";
    check(&Testbed::start(1, &[]), &[(script, 3, "the lock was lost")]);
}

#[test]
#[cfg(target_os = "linux")]
fn a_hangup_reaches_the_command_unless_it_is_ignored() {
    let steps = [
        (
            "env --default-signal=HUP quoratectl lock l --ttl 600 -- sh -c 'kill -HUP $PPID; exec sleep 150' | cat",
            129,
            "",
        ),
        ("quoratectl get l/ --prefix", 0, ""),
        ("env --ignore-signal=HUP quoratectl lock l -- sh -c 'kill -HUP $PPID $$; sleep 0.2'", 0, ""),
    ];
    check(&Testbed::start(1, &[]), &steps);
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow: `cargo xtask test slow`"]
fn no_process_of_a_command_outlives_the_lock() {
    let cluster = Testbed::start(1, &[]);
    for (signal, status) in [("QUIT", 131), ("USR1", 138), ("ALRM", 142), ("XCPU", 152), ("RTMIN", 143)] {
        // Not Bash, which ignores a SIGQUIT that is forwarded before its `exec`.
        let command = format!("sh -c 'ulimit -c 0; kill -{signal} $PPID; exec sleep 150'");
        let script = format!("env --default-signal quoratectl lock l --ttl 600 -- {command} | cat");
        check(&cluster, &[(&script, status, ""), ("quoratectl get l/ --prefix", 0, "")]);
    }
    let steps = [
        ("quoratectl lock l -- sh -c '(setsid sleep 150 &); exit 7' | cat", 7, "left running"),
        (
            "quoratectl lock l -- sh -c '(setsid sleep 150 &); quoratectl del $ETCD_LOCK_KEY; sleep 150' | cat",
            3,
            "was lost",
        ),
        // The reader is a child of quoratectl, but not a part of the command.
        ("(exec quoratectl lock l -- echo kept > >(tac)) | cat", 0, "kept\n"),
    ];
    check(&cluster, &steps);
}

#[test]
#[cfg(target_os = "linux")]
fn a_command_is_suspended_and_continued_together_with_quoratectl() {
    let script = "env --default-signal quoratectl lock l --ttl 600 -- sh -c 'echo $$ >pid; kill -TSTP $PPID; exec sleep 150' & \
                  until grep -q 'State:.T' /proc/$!/status; do sleep 0.05; done; grep -o stopped /proc/$(<pid)/status; \
                  kill -TERM $!; kill -CONT $!; wait $!";
    check(&Testbed::start(1, &[]), &[(script, 143, "stopped\n")]);
}

#[test]
#[cfg(target_os = "linux")]
fn a_command_can_use_the_terminal_and_its_children_stop_when_the_lock_is_lost() {
    let cluster = Testbed::start(1, &[]);
    let job = "read answer; echo \"got $answer\"; nohup sleep 150 >/dev/null 2>&1 & echo $! >pid; quoratectl del $ETCD_LOCK_KEY; wait";
    std::fs::write(cluster.dir().join("job"), job).expect("the directory is writable");
    let steps = [
        ("echo yes | script -qec 'quoratectl lock l -- sh job' /dev/null", 3, "got yes"),
        ("test -s pid && ! test -e /proc/$(<pid)", 0, ""),
    ];
    check(&cluster, &steps);
}
