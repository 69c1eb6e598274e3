//! Flags for log outputs, the audit log, the slow-request log and distributed tracing.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use serde_json::Value;

use crate::config::args::units;
pub use crate::system::log_file::LogRotation;

/// etcd's default for `maxsize`, the size at which a log file is rotated.
const ROTATION_MIB_DEFAULT: u64 = 100;
const DAY_SECONDS: u64 = 24 * 3600;

/// The requests that the audit log records. Each level includes the levels before it.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum AuditLogLevel {
    /// Administrative actions, logins and denials
    Admin,
    /// Also requests that change data
    Writes,
    /// Also reads, watches and status requests
    All,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LogOutput {
    Stderr,
    Stdout,
    File(PathBuf),
}

#[derive(Args, Debug, Clone)]
#[command(next_help_heading = "Log outputs, audit log and slow-request log")]
pub struct LoggingArgs {
    /// Where the log goes: stderr, stdout or file paths. A file is reopened after it has been moved or deleted
    #[arg(long, value_delimiter = ',', value_name = "OUTPUTS", default_value = "stderr", value_parser = output)]
    pub log_outputs: Vec<LogOutput>,
    /// Rotate all log files as --log-rotation-config-json describes
    #[arg(long)]
    pub enable_log_rotation: bool,
    /// A JSON object with maxsize (MiB per file, default 100), maxbackups (rotated files to keep, default all), maxage
    /// (days to keep them, default unlimited) and compress (default false)
    #[arg(long, value_name = "JSON", default_value = "{}", value_parser = rotation)]
    pub log_rotation_config_json: LogRotation,
    /// Requests that the audit log records
    #[arg(long, value_enum, ignore_case = true, default_value = "admin")]
    pub audit_log_level: AuditLogLevel,
    /// Record reads and writes only for keys with these prefixes [default: all keys]
    #[arg(long, value_delimiter = ',', value_name = "PREFIXES")]
    pub audit_log_prefixes: Vec<String>,
    /// Where the audit log goes [default: --log-outputs]
    #[arg(long, value_delimiter = ',', value_name = "OUTPUTS", value_parser = output)]
    pub audit_log_outputs: Vec<LogOutput>,
    /// Record each request that takes at least this long in the slow-request log; 0 turns that log off
    #[arg(long, value_name = "DURATION", default_value = "300ms", value_parser = units::duration)]
    pub warning_unary_request_duration: Duration,
    /// Where the slow-request log goes [default: --log-outputs]
    #[arg(long, value_delimiter = ',', value_name = "OUTPUTS", value_parser = output)]
    pub slow_log_outputs: Vec<LogOutput>,
    #[command(flatten)]
    pub tracing: TracingArgs,
}

#[derive(Args, Debug, Clone)]
#[command(next_help_heading = "Distributed tracing")]
pub struct TracingArgs {
    /// Export an OpenTelemetry span for each sampled request, and one for each stage of a write
    #[arg(long)]
    pub enable_distributed_tracing: bool,
    /// The collector, which must accept OTLP over gRPC without TLS
    #[arg(long, value_name = "HOST:PORT", default_value = "localhost:4317")]
    pub distributed_tracing_address: String,
    /// The service.name of the spans
    #[arg(long, value_name = "NAME", default_value = "etcd")]
    pub distributed_tracing_service_name: String,
    /// The service.instance.id of the spans [default: --name]
    #[arg(long, value_name = "ID")]
    pub distributed_tracing_instance_id: Option<String>,
    /// Requests per million to sample among those that have no trace. A request with a traceparent header follows that
    /// header
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    pub distributed_tracing_sampling_rate: u32,
}

impl LoggingArgs {
    pub(crate) fn rotation(&self) -> Option<LogRotation> {
        self.enable_log_rotation.then_some(self.log_rotation_config_json)
    }

    /// Warnings about flags that have no effect.
    pub(crate) fn remarks(&self) -> Vec<String> {
        let mut outputs = self.log_outputs.iter().chain(&self.audit_log_outputs).chain(&self.slow_log_outputs);
        let remarks = [
            (
                self.enable_log_rotation && !outputs.any(|output| matches!(output, LogOutput::File(_))),
                "--enable-log-rotation has no effect: name a file in --log-outputs",
            ),
            (
                !self.enable_log_rotation && rotation("{}") != Ok(self.log_rotation_config_json),
                "--log-rotation-config-json has no effect: set --enable-log-rotation",
            ),
            (
                !self.audit_log_prefixes.is_empty() && self.audit_log_level == AuditLogLevel::Admin,
                "--audit-log-prefixes has no effect: set --audit-log-level to `writes` or `all`",
            ),
            (
                self.tracing.enable_distributed_tracing && !cfg!(feature = "spans"),
                "--enable-distributed-tracing has no effect: build quorate-node with its default features",
            ),
        ];
        remarks.into_iter().filter(|(applies, _)| *applies).map(|(_, remark)| remark.to_owned()).collect()
    }
}

fn output(text: &str) -> Result<LogOutput, String> {
    match text {
        // `systemd/journal` maps to standard error, because systemd connects the standard error of a service to the
        // journal.
        "default" | "stderr" | "/dev/stderr" | "systemd/journal" => Ok(LogOutput::Stderr),
        "stdout" | "/dev/stdout" => Ok(LogOutput::Stdout),
        _ => match text.strip_prefix("file://").unwrap_or(text) {
            path if path.contains("://") => Err("use stderr, stdout or the path of a file".to_owned()),
            path => Ok(LogOutput::File(path.into())),
        },
    }
}

/// Parses etcd's rotation settings, in which 0 selects the default. `localtime` is accepted, but file names always use
/// UTC.
fn rotation(text: &str) -> Result<LogRotation, String> {
    let Ok(Value::Object(fields)) = serde_json::from_str(text) else {
        return Err(r#"write a JSON object such as {"maxsize": 100, "maxbackups": 5}"#.to_owned());
    };
    let mut rotation =
        LogRotation { bytes_max: ROTATION_MIB_DEFAULT << 20, files_max: None, age_max: None, compresses: false };
    for (name, value) in fields {
        let number = || match value.as_u64() {
            Some(number) => Ok(Some(number).filter(|number| *number > 0)),
            None => Err(format!("{name} is {value}: use a whole number, 0 or greater")),
        };
        let switch = || value.as_bool().ok_or_else(|| format!("{name} is {value}: use true or false"));
        match name.to_ascii_lowercase().as_str() {
            "maxsize" => rotation.bytes_max = number()?.unwrap_or(ROTATION_MIB_DEFAULT).saturating_mul(1 << 20),
            "maxbackups" => rotation.files_max = number()?.and_then(|count| usize::try_from(count).ok()),
            "maxage" => rotation.age_max = number()?.map(|days| Duration::from_secs(days.saturating_mul(DAY_SECONDS))),
            "compress" => rotation.compresses = switch()?,
            "localtime" => _ = switch()?,
            _ => return Err(format!("unknown field {name:?}: use maxsize, maxbackups, maxage or compress")),
        }
    }
    Ok(rotation)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_rotation_settings_have_the_same_meaning_and_defaults_as_in_etcd() {
        let default = r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#;
        assert_eq!(rotation(default), rotation("{}"));
        let age_max = Some(Duration::from_secs(3 * DAY_SECONDS));
        assert_eq!(
            rotation(r#"{"MaxSize": 2, "maxage": 3, "maxbackups": 4, "compress": true}"#),
            Ok(LogRotation { bytes_max: 2 << 20, files_max: Some(4), age_max, compresses: true })
        );
        for (text, words) in
            [("5", "JSON object"), (r#"{"maxsize": "1M"}"#, r#"maxsize is "1M""#), (r#"{"size": 1}"#, "\"size\"")]
        {
            assert!(rotation(text).is_err_and(|error| error.contains(words)), "{text}");
        }
    }
}
