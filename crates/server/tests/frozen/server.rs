//! The exports of the crate `server`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::{Debug, Display};
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime};

use balsa::config::{
    Audit, AuditMode, Backup, ClusterState, Config, Discovery, EmulatedVersion, FeatureGates, Metrics,
    Tracing,
};
use member::StartError;
use server::config::auth_token::Options;
use server::config::{AutoCompaction, Exit};
use server::lifecycle_log::StartTimes;
use server::log::{Format, Level, Line, Rotation, Value};

use crate::frozen::checks::*;

types! {
    StartTimes [Auto];
    Audit [Is<server::config::Audit>];
    AuditMode [Is<server::config::AuditMode>];
    Backup [Is<server::config::Backup>];
    ClusterState [Is<server::config::ClusterState>];
    Config [Is<server::config::Config>];
    Discovery [Is<server::config::Discovery>];
    EmulatedVersion [Is<server::config::EmulatedVersion>];
    FeatureGates [Is<server::config::FeatureGates>];
    Metrics [Is<server::config::Metrics>];
    Tracing [Is<server::config::Tracing>];
    Options<'static> [Is<BTreeMap<&'static str, &'static str>>];
}

structs! {
    Exit [Auto + Debug + Default] { status: u8, stdout: String, stderr: String, lines: Vec<Line> }
    Line [Data] { level: Level, logger: &'static str, file: &'static str, line: u32, module: &'static str,
        message: Cow<'static, str>, fields: Vec<(Cow<'static, str>, Value)> }
    server::log::Options [Data + Eq + Default] { level: Level, format: Format, outputs: Vec<String>, rotate: bool,
        rotation_json: String }
    Rotation [Data + Eq] { max_size_mb: u64, max_age_days: u64, max_backups: u64 }
}

enums! {
    AutoCompaction [Data + Copy + Eq] { Off, Periodic(a: Duration), Revision(a: i64) }
    Format [Data + Copy + Eq] { Json = 0, Console = 1 }
    Level [Data + Copy + Eq + PartialOrd + Ord] { Debug = 0, Info = 1, Warn = 2, Error = 3, Dpanic = 4, Panic = 5,
        Fatal = 6 }
    Value [Data + From<bool> + From<i32> + From<i64> + From<u16> + From<u32> + From<u64> + From<usize> +
        for<'a> From<&'a str> + From<String> + for<'a> From<&'a String> + From<Duration> + From<Vec<u8>> +
        for<'a> From<&'a [u8]> + for<'a> From<&'a Vec<u8>>] { Text(a: String), Bare(a: String), List(a: Vec<String>) }
}

functions! {
    server::config::flags_markdown() -> String;
    server::config::version() -> String;
    server::config::auth_token::check(auth_token: &str) -> Result<(), String>;
    server::config::auth_token::split(text: &str) -> Result<(&str, Options<'_>), String>;
    server::config::go_arch() -> &'static str;
    Exit::invalid_config(error: impl Into<String>) -> Exit;
    Exit::end(this: Exit) -> ExitCode;
    server::config::load(args: impl Iterator<Item = OsString>, env: impl Iterator<Item = (OsString, OsString)>)
        -> Result<Config, Exit>;
    server::config::command_line() -> Vec<String>;
    server::lifecycle_log::closed(config: &Config);
    server::lifecycle_log::closing(config: &Config);
    server::lifecycle_log::fast_forwarded(config: &Config, member_id: u64, ticks: u32);
    server::lifecycle_log::ready(start: &StartTimes);
    server::lifecycle_log::starting(config: &Config, was_initialized: bool);
    server::lifecycle_log::invocation(config: &Config);
    server::lifecycle_log::failed(error: &(dyn std::error::Error + 'static), registry: &Discovery);
    Level::name(this: Level) -> &'static str;
    Level::parse(name: &str) -> Option<Level>;
    Line::render(this: &Line, format: Format, now: SystemTime) -> String;
    server::log::Options::warnings(this: &server::log::Options) -> Vec<Line>;
    Value::text(value: impl Display) -> Value;
    [T: Display] Value::list<T>(values: impl IntoIterator<Item = T>) -> Value;
    server::log::rotation(json: &str) -> Result<Rotation, String>;
    server::log::without_passwords(text: &str) -> String;
    server::log::start(options: &server::log::Options) -> Result<(), String>;
    server::log::enabled(level: Level) -> bool;
    server::log::write(line: &Line);
    server::log::set_flush_hook(flush_other: fn(Instant));
    server::log::flush();
    server::run::run(config: Config) -> Result<Option<i32>, StartError>;
    server::signals::ignore();
}

const _: &str = server::config::BALSA_VERSION;
const _: &str = server::config::ETCD_VERSION;
const _: &str = server::config::GIT_SHA;
const _: &str = server::config::GO_VERSION;
const _: &str = server::config::auth_token::INVALID_OPTIONS;
const _: &str = server::log::REMOVED;
const _: i32 = server::run::SIGTERM;
const _: i32 = server::run::SIGINT;

// Programs cannot name the type of `took`.
fn start_times(StartTimes { begun, opened, took }: StartTimes) -> impl Auto + Copy + Debug + Default {
    is::<Instant>(&begun);
    is::<[Duration; 4]>(&[opened, took.backend, took.log, took.store]);
    took
}

// Programs can neither name nor obtain the type of the second argument.
const _: fn(&Config) = |config| _ = None.map(|restored| server::lifecycle_log::booted(config, restored));

fn macros() -> ! {
    let _: Line = server::log::line!(Info, logger: "raft", "message", "key" = 1);
    server::log::debug!("message");
    server::log::info!("message", "key" = 1);
    server::log::warning!(logger: "raft", "message", "key" = "value");
    server::log::error!(String::new(), "key" = true,);
    server::log::fatal!("message")
}
