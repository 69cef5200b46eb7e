//! Values like large pods: recurring field names between unique identifiers. LZ4 shrinks them to about a third.
use bytes::Bytes;
use fastrand::Rng;

pub const MEAN_BYTES: u64 = 15_000;
const BYTES_MIN: usize = 10_000;
const BYTES_MAX: usize = 20_000;
/// Much more than the window of a compressor, which thus rarely sees the same identifier twice.
const TEXT_BYTES: usize = 16 << 20;

const FIELDS: [&str; 8] = [
    r#""},{"imagePullPolicy":"IfNotPresent","image":"shop@sha256:"#,
    r#"","valueFrom":{"secretKeyRef":{"key":"token","name":""#,
    r#""}},"f:resources":{".":{},"f:limits":{}},"k:{"uid":""#,
    r#"","readOnly":true,"mountPath":"/var/run/secrets/"#,
    r#"","ready":true,"containerID":"containerd://"#,
    r#""},"ownerReferences":[{"kind":"ReplicaSet","uid":""#,
    r#""}],"labels":{"tier":"backend","pod-template-hash":""#,
    r#"","terminationMessagePolicy":"File","name":"sidecar-"#,
];

pub struct PodValues {
    /// Values are slices of this text.
    text: Bytes,
    pub random: Rng,
}

impl PodValues {
    pub fn new(seed: u64) -> PodValues {
        let mut random = Rng::with_seed(seed);
        let mut text = String::new();
        while text.len() < TEXT_BYTES {
            text += FIELDS[random.usize(..FIELDS.len())];
            text += &format!("{:016x}", random.u64(..));
        }
        PodValues { text: text.into(), random }
    }

    pub fn value(&mut self) -> Bytes {
        let start = self.random.usize(..TEXT_BYTES - BYTES_MAX);
        self.text.slice(start..start + self.random.usize(BYTES_MIN..=BYTES_MAX))
    }
}
