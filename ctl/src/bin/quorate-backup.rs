//! `quoratectl backup` as a program of its own.

fn main() -> std::process::ExitCode {
    quorate_ctl::backup_main()
}
