//! Catches the signals that would otherwise end or suspend quoratectl while its command keeps running.

use anyhow::Result;
use rustix::process::Signal;
use signal_hook::consts::FORBIDDEN;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use signal_hook::iterator::{Handle, SignalsInfo};
use tokio::sync::mpsc;

const SIGNAL_MAX: i32 = if cfg!(target_os = "linux") { 64 } else { 31 };
/// The signals that neither end nor suspend a Rust program.
const HARMLESS: [Signal; 4] = [Signal::CONT, Signal::PIPE, Signal::URG, Signal::WINCH];
pub(super) const SUSPENDING: [Signal; 3] = [Signal::TSTP, Signal::TTIN, Signal::TTOU];
/// The `si_code` of a signal that Linux sends on behalf of a terminal.
#[cfg(target_os = "linux")]
const SI_KERNEL: i32 = 0x80;

#[derive(Clone, Copy, Debug)]
pub(super) struct CaughtSignal {
    /// A real-time signal is reported as SIGTERM, because it has no name by which it could be forwarded.
    pub signal: Signal,
    /// Whether a terminal sent the signal to the whole process group, as for Ctrl-C.
    pub is_from_terminal: bool,
}

pub(super) struct CaughtSignals {
    handle: Handle,
    caught: mpsc::UnboundedReceiver<CaughtSignal>,
}

impl CaughtSignals {
    /// Catches SIGINT, SIGTERM and SIGHUP.
    pub fn listen() -> Result<CaughtSignals> {
        let mut signals = SignalsInfo::<WithRawSiginfo>::new([Signal::INT.as_raw(), Signal::TERM.as_raw()])?;
        if !is_ignored(ignored_signals(), Signal::HUP.as_raw()) {
            signals.add_signal(Signal::HUP.as_raw())?;
        }
        let (handle, (sender, caught)) = (signals.handle(), mpsc::unbounded_channel());
        std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
            for info in &mut signals {
                let signal = Signal::from_named_raw(info.si_signo).unwrap_or(Signal::TERM);
                #[cfg(target_os = "linux")]
                let is_from_kernel = info.si_code == SI_KERNEL;
                #[cfg(not(target_os = "linux"))]
                let is_from_kernel = info.si_pid == 0;
                let is_for_group = [Signal::INT, Signal::QUIT].contains(&signal) || SUSPENDING.contains(&signal);
                // Sending fails only if the process is exiting.
                let _ = sender.send(CaughtSignal { signal, is_from_terminal: is_from_kernel && is_for_group });
            }
        })?;
        Ok(CaughtSignals { handle, caught })
    }

    /// Also catches SIGCHLD, and every signal that would end or suspend this process. An ignored signal stays ignored,
    /// as under `nohup`, so that the command ignores it too.
    pub fn catch_all(&self) -> Result<()> {
        self.handle.add_signal(Signal::CHILD.as_raw())?;
        let ignored = ignored_signals();
        for number in (1..=SIGNAL_MAX).filter(|number| !FORBIDDEN.contains(number) && !is_ignored(ignored, *number)) {
            if !HARMLESS.map(Signal::as_raw).contains(&number) {
                // This fails only for the numbers that the C library reserves.
                let _ = self.handle.add_signal(number);
            }
        }
        Ok(())
    }

    pub async fn next(&mut self) -> CaughtSignal {
        match self.caught.recv().await {
            Some(caught) => caught,
            None => std::future::pending().await,
        }
    }
}

fn is_ignored(mask: u128, number: i32) -> bool {
    (mask >> (number - 1)) & 1 == 1
}

/// Returns the mask of the signals that this process ignores. Its lowest bit is SIGHUP.
fn ignored_signals() -> u128 {
    let Ok(status) = std::fs::read_to_string("/proc/self/status") else {
        // macOS has no procfs, so probe SIGHUP with a child process. If it is ignored, the child inherits that and
        // survives the signal.
        let probe = std::process::Command::new("/bin/sh").args(["-c", "kill -HUP $$"]).output();
        return u128::from(probe.is_ok_and(|probe| probe.status.success()));
    };
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok()).unwrap_or_default()
}
