//! Feature gates: `--feature-gates=Name=true,Other=false`.

/// State of all feature gates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeatureGates {
    /// Enables all gates of stage ALPHA that are not listed.
    pub all_alpha: bool,
    /// Enables all gates of stage BETA that are not listed.
    pub all_beta: bool,
    /// The leader compares the compaction hashes of its followers.
    pub compact_hash_check: bool,
    /// A lease is renewed without waiting for the applied index. Has no effect, because Balsa never waits.
    pub fast_lease_keep_alive: bool,
    /// Compare hashes with the other members before serving clients.
    pub initial_corrupt_check: bool,
    /// The leader replicates the remaining time of leases.
    pub lease_checkpoint: bool,
    /// The replicated remaining time is stored.
    pub lease_checkpoint_persist: bool,
    /// Lease revocations are accepted at a higher load than other requests.
    pub priority_request: bool,
    /// Connect to peers from the first address in the advertised peer URLs that is not a loopback address.
    pub set_member_local_addr: bool,
    /// The health service returns `NOT_SERVING` during a defragmentation.
    pub stop_grpc_service_on_defrag: bool,
    /// Write transactions read through the shared buffer. Has no effect, because Balsa always does this.
    pub txn_mode_write_with_shared_buffer: bool,
}

impl Default for FeatureGates {
    fn default() -> Self {
        FeatureGates {
            all_alpha: false,
            all_beta: false,
            compact_hash_check: false,
            fast_lease_keep_alive: true,
            initial_corrupt_check: false,
            lease_checkpoint: false,
            lease_checkpoint_persist: false,
            priority_request: false,
            set_member_local_addr: false,
            stop_grpc_service_on_defrag: false,
            txn_mode_write_with_shared_buffer: true,
        }
    }
}

/// A feature gate.
#[doc(hidden)]
pub struct Gate {
    pub name: &'static str,
    /// `ALPHA` or `BETA`.
    pub stage: &'static str,
    field: fn(&mut FeatureGates) -> &mut bool,
}

/// All gates, including the two that set all gates of a stage.
#[doc(hidden)]
pub static GATES: [Gate; 11] = [
    Gate { name: "AllAlpha", stage: "ALPHA", field: |g| &mut g.all_alpha },
    Gate { name: "AllBeta", stage: "BETA", field: |g| &mut g.all_beta },
    Gate { name: "CompactHashCheck", stage: "ALPHA", field: |g| &mut g.compact_hash_check },
    Gate { name: "FastLeaseKeepAlive", stage: "BETA", field: |g| &mut g.fast_lease_keep_alive },
    Gate { name: "InitialCorruptCheck", stage: "ALPHA", field: |g| &mut g.initial_corrupt_check },
    Gate { name: "LeaseCheckpoint", stage: "ALPHA", field: |g| &mut g.lease_checkpoint },
    Gate { name: "LeaseCheckpointPersist", stage: "ALPHA", field: |g| &mut g.lease_checkpoint_persist },
    Gate { name: "PriorityRequest", stage: "ALPHA", field: |g| &mut g.priority_request },
    Gate { name: "SetMemberLocalAddr", stage: "ALPHA", field: |g| &mut g.set_member_local_addr },
    Gate { name: "StopGRPCServiceOnDefrag", stage: "ALPHA", field: |g| &mut g.stop_grpc_service_on_defrag },
    Gate {
        name: "TxnModeWriteWithSharedBuffer",
        stage: "BETA",
        field: |g| &mut g.txn_mode_write_with_shared_buffer,
    },
];

impl FeatureGates {
    /// Parses `Name=true,Other=false`. `AllAlpha` and `AllBeta` set all gates of their stage that are not listed.
    #[doc(hidden)]
    pub fn set(&mut self, text: &str) -> Result<(), String> {
        let mut named = Vec::new();
        let mut stages = Vec::new();
        for pair in text.split(',').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = name.trim();
            let value = value.trim();
            if value.is_empty() && !pair.contains('=') {
                return Err(format!("missing bool value for {name}"));
            }

            let on = golang::parse_bool(value)
                .map_err(|error| format!("invalid value of {name}={value}, err: {error}"))?;
            let gate = GATES.iter().find(|gate| gate.name == name);
            let gate = gate.ok_or_else(|| format!("unrecognized feature gate: {name}"))?;
            if name == "AllAlpha" || name == "AllBeta" {
                stages.push((gate.stage, on));
            }
            named.push((gate, on));
        }

        for (stage, on) in stages {
            for gate in GATES.iter().filter(|g| g.stage == stage) {
                *(gate.field)(self) = on;
            }
        }
        for (gate, on) in named {
            *(gate.field)(self) = on;
        }
        Ok(())
    }

    /// Returns name, stage and state of all gates, sorted by name.
    pub fn states(&self) -> Vec<(&'static str, &'static str, bool)> {
        let mut gates = self.clone();
        GATES.iter().map(|g| (g.name, g.stage, *(g.field)(&mut gates))).collect()
    }

    /// Returns name and state of the gates that differ from their defaults.
    #[doc(hidden)]
    pub fn changed(&self) -> impl Iterator<Item = (&'static str, bool)> + use<> {
        let both = self.states().into_iter().zip(FeatureGates::default().states());
        both.filter(|(now, default)| now != default).map(|((name, _, on), _)| (name, on))
    }
}

/// Returns why a gate has no effect, or `None` if it has the effect that it has in etcd.
#[doc(hidden)]
pub fn without_effect(name: &str) -> Option<&'static str> {
    match name {
        "FastLeaseKeepAlive" => Some("a renewal waits only for entries that may concern its lease"),
        "TxnModeWriteWithSharedBuffer" => Some("a transaction always reads from the write buffer"),
        _ => None,
    }
}

/// Formats the gates that differ from their defaults.
impl std::fmt::Display for FeatureGates {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let pairs: Vec<String> = self.changed().map(|(name, on)| format!("{name}={on}")).collect();
        f.write_str(&pairs.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listed_gate_overrides_its_stage() {
        let mut gates = FeatureGates::default();
        gates.set("LeaseCheckpoint=false,AllAlpha=true, FastLeaseKeepAlive=0").unwrap();
        assert!(!gates.lease_checkpoint && gates.compact_hash_check && !gates.fast_lease_keep_alive);
        let text = gates.to_string();
        assert!(text.starts_with("AllAlpha=true,CompactHashCheck=true,FastLeaseKeepAlive=false,"), "{text}");
        assert!(!text.contains("LeaseCheckpoint="), "equal to its default: {text}");
    }

    #[test]
    fn errors_have_the_texts_of_etcd() {
        let error = |text| FeatureGates::default().set(text).unwrap_err();
        assert_eq!(error("Foo=true"), "unrecognized feature gate: Foo");
        assert_eq!(error("Foo"), "missing bool value for Foo");
        assert_eq!(
            error("CompactHashCheck=x"),
            "invalid value of CompactHashCheck=x, err: strconv.ParseBool: parsing \"x\": invalid syntax"
        );
    }
}
