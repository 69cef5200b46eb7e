//! Runs Balsa and another etcd alternately under the same loads. Started by `cargo xtask bench`.

fn main() -> std::process::ExitCode {
    bench::compare_builds()
}
