//! Generates `docs/flags.md`, which a test keeps current.

use std::fmt::Write as _;

use usage::settings::EQUAL_FLAGS;

use super::features::{FeatureGates, without_effect};
use super::flags::{Group, Status};
use super::flags_list::FLAGS;
use super::help::{default, note};

/// Returns the contents of `docs/flags.md`.
pub fn flags_markdown() -> String {
    let mut out = String::from(
        "# Flags\n\n\
         <!-- Generated with `BALSA_WRITE_DOCS=1 cargo test -p balsa-server flags_md`. -->\n\n\
         The environment variable of a flag is `ETCD_` and its name in upper case with `_` for `-`. In the file of \
         `--config-file`, its key is its name, unless its entry says otherwise. A member warns at its start about each flag \
         or feature gate that is set but has no effect. Old names from etcd 3.5 and 3.6, such as `--experimental-…`, are \
         accepted with a warning that names any replacement.\n",
    );

    for group in Group::ALL.into_iter().filter(|group| *group != Group::Old) {
        let _ = write!(out, "\n## {}\n\n", group.title());
        for flag in FLAGS.iter().filter(|f| f.group == group) {
            let default = default(flag);
            let default = (!default.is_empty()).then(|| format!("default `{default}`"));
            let key = match flag.key {
                "" => Some("not in the file".into()),
                key => (key != flag.name).then(|| format!("file key `{key}`")),
            };
            let effect = match flag.status {
                Status::Supported => None,
                Status::Ignored => Some("ignored, as in etcd".into()),
                _ => note(flag),
            };
            let must_be_equal = EQUAL_FLAGS.iter().any(|equal| equal.name == flag.name);
            let equality = must_be_equal.then(|| "the same on all members".into());
            let facts: Vec<String> = [default, key, effect, equality].into_iter().flatten().collect();
            let facts = if facts.is_empty() { String::new() } else { format!(" ({})", facts.join("; ")) };
            let _ = writeln!(out, "- **`--{}`**{facts}\\\n  {}", flag.name, flag.doc);
        }
    }

    out.push_str("\n## Feature gates\n\n| gate | stage | default | here |\n|---|---|---|---|\n");
    for (name, stage, on) in FeatureGates::default().states() {
        let _ = writeln!(out, "| `{name}` | {stage} | {on} | {} |", gate_support(name));
    }
    out + FILE_DOCS
}

/// Returns whether a feature gate has the effect that it has in etcd.
fn gate_support(name: &str) -> String {
    match (name, without_effect(name)) {
        ("AllAlpha" | "AllBeta", _) => "sets all gates of its stage that are not listed".into(),
        (_, Some(reason)) => format!("accepted without effect: {reason}"),
        (_, None) => "works".into(),
    }
}

/// The section of `docs/flags.md` about the file.
const FILE_DOCS: &str = "
## Configuration file

`--config-file` reads YAML or JSON. A file key with dots, such as `socket-options.reuse-port`, is written as nested maps:

    data-dir: /var/lib/etcd
    quota-backend-bytes: 8589934592       # numbers and booleans have no quotes and no unit
    auto-compaction-retention: \"1\"        # a string that looks like a number needs quotes
    grpc-keepalive-timeout: 20s   # Go etcd needs nanoseconds: 20000000000
    log-outputs: [stderr]
    peer-transport-security:
      client-cert-auth: true              # --peer-client-cert-auth

An invalid value prevents the start. The error names the line and the expected form:

    etcd.yml, line 2: quota-backend-bytes must be a number without quotes

The member ignores the following, as etcd does, but logs a warning with the fields `path`, `line`, `key` and `hint`:

| ignored | example | hint |
|---|---|---|
| a misspelt key | `data_dir` | `did you mean data-dir?` |
| a misplaced key | `client-cert-auth` at the top level | the section to which it belongs |
| a flag without a file key | `raft-read-timeout` | it cannot be set in the file |
| a key or section that occurs again | two sections `peer-transport-security` | the line of the one that is used |
| a key that turns on a removed feature | `enable-v2: true` | what to use instead |
| a key of `discovery-config.client` that is not implemented | `max-request-bytes`, `max-recv-bytes`, `secure.server-name`, `auth.token` | `not implemented` |
| text after the first YAML document | keys after `---` | where a document ends |

The keys `proxy-*`, `discovery-proxy` and `discovery-fallback`, which the sample file of etcd contains, are ignored without
a warning.
";
